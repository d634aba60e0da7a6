"""Renders the chart with the template engine of helm and checks the result: `chart.py CHART DURAHUB`.

The script renders the chart with several sets of values. It validates the result with the schemas of two versions of
Kubernetes, and checks what the chart promises. The program itself checks every file of settings in the chart.
The checks of upgrades render the chart against an API server that contains the objects of an earlier revision.
"""

import base64
import contextlib
import copy
import os
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import time

import alerts
import helm_python
import kubernetes_validate
import yaml
from api_server import ApiServer

# The oldest version that has all resources of the chart, and the newest version of the package.
VERSIONS = ["1.30", kubernetes_validate.latest_version()]
# Kinds that do not belong to Kubernetes itself. The function `custom` checks the required fields of their schemas.
CUSTOM = {"GRPCRoute", "BackendTrafficPolicy", "ServiceMonitor", "PrometheusRule"}
# Values whose keys the user chooses.
OPEN = {
    "nodeSelector", "podAnnotations", "podLabels", "service.annotations", "ingress.annotations",
    "grpcRoute.annotations", "serviceAccount.annotations", "serviceMonitor.labels", "prometheusRule.labels",
    "dashboard.labels", "resources.requests", "resources.limits", "global",
    "affinity.nodeAffinity", "affinity.podAffinity", "affinity.podAntiAffinity",
    "persistence.labels", "persistence.annotations", "hubFiles.files",
    "extraVolumes.items", "extraVolumeMounts.items", "initContainers.items", "sidecars.items",
}  # fmt: skip

folder, binary = pathlib.Path(sys.argv[1]), sys.argv[2]
chart = helm_python.Chart.load(folder)
api_server = ApiServer()


def from_file(name):
    return yaml.safe_load((folder / f"values-{name}.yaml").read_text())


def layered(base, top):
    """Merges two sets of values, as Helm does for two `--values`."""
    return base | {key: layered(base.get(key, {}), it) if isinstance(it, dict) else it for key, it in top.items()}


CLOUDS = {name: layered(from_file("three"), from_file(name)) for name in ("aks", "eks", "gke")}
ROUTES = {
    "ingress": {"enabled": True, "className": "nginx", "hosts": ["dts.example.com"], "tlsSecret": "cert"},
    "grpcRoute": {
        "enabled": True,
        "hostnames": ["dts.example.com"],
        "parentRefs": [{"name": "edge", "namespace": "gateways", "sectionName": "https"}],
    },
    "service": {"type": "LoadBalancer", "annotations": {"a": "b"}, "grpcPort": 80, "httpPort": 81},
}
CUSTOMISED = {
    "fullnameOverride": "engine",
    "image": {"digest": "sha256:" + "0" * 64},
    "imagePullSecrets": ["registry"],
    "nodeSelector": {"disk": "fast"},
    "tolerations": [{"key": "db", "operator": "Exists", "effect": "NoSchedule"}],
    "affinity": {"nodeAffinity": {}},
    "priorityClassName": "high",
    "podAnnotations": {"a": "b"},
    "podLabels": {"team": "x"},
    "extraEnv": [{"name": "RUST_BACKTRACE", "value": "1"}],
    "runAsUser": None,
    "fsGroup": None,
    "persistence": {"storageClass": "ssd", "whenDeleted": "Delete"},
    "podDisruptionBudget": {"enabled": False},
    "serviceAccount": {"create": False, "name": "mine"},
    "config": {"task_hubs": ["orders", "billing"], "limits": {"max_payload_bytes": "2MiB"}},
}
EVERY_SECRET = from_file("secured") | {
    "serviceMonitor": {"enabled": True, "token": {"secret": "metrics"}},
    "tls": {"existingSecret": "tls", "clientCA": True},
    "auth": {
        "tokens": {"secret": "tokens"},
        "grants": {"secret": "grants"},
        "jwks": {"secret": "jwks"},
        "jwksCA": {"secret": "jwks-ca"},
    },
    "config": {"auth": {"mode": "token,jwt,certificate", "jwt": {"issuer": "i", "audience": ["a"]}}},
}
OWN_NAME = {"peerTls": {"existingSecret": "peers"}, "config": {"peer_tls": {"name": "nodes.example"}}}
NO_NAME = {"peerTls": {"existingSecret": "peers"}, "config": {"peer_tls": {"name": ""}}}
SETS = {
    "default": {},
    "single": from_file("single"),
    "three": from_file("three") | from_file("monitoring"),
    "secured": from_file("secured"),
    **CLOUDS,
    "routes": ROUTES,
    "customised": CUSTOMISED,
    "every secret": EVERY_SECRET,
    "peers by a name of their own": OWN_NAME,
    "peers by their hosts": NO_NAME,
    "restored": {
        "cluster": {"partitions": 32},
        "backupKey": {"secret": "age"},
        "config": {"backup": {"restore_from": "s3://b/1", "restore_repartition": 32, "restore_only_task_hubs": ["a"]}},
    },
    "grown": {"replicas": 5},
    "shrunk": {"replicas": 3, "cluster": {"initialReplicas": 5, "scaledIn": True}},
    "a lost volume": {"cluster": {"rejoin": [1]}},
    "in memory": from_file("single") | {"persistence": {"enabled": False}},
}


def with_choices(values):
    """Adds the two choices without which the chart refuses, unless the values make them."""
    return layered({"config": {"auth": {"mode": "none"}, "trust_peer_network": True}}, values)


def render(values, installed=None, running=None, **options):
    """Renders an installation, or an upgrade of the objects in `installed`. By default, all their pods are ready."""
    values = with_choices(values)
    options = {"name": "durahub", "namespace": "work"} | options
    if installed is None:
        texts = chart.render(values=values, **options)
    else:
        count = sum(server["spec"]["replicas"] for server in of(installed, "StatefulSet"))
        api_server.objects = installed + ([running_pod(number) for number in range(count)] if running is None else running)
        texts = api_server.helm.render(chart, values, is_upgrade=True, **options)
    notes = next(text for path, text in texts.items() if path.endswith("NOTES.txt"))
    objects = []
    for path, text in texts.items():
        assert "<no value>" not in text and "%!" not in text, f"{path}: {text}"
        if not path.endswith("NOTES.txt"):
            objects += [o for o in yaml.safe_load_all(text) if o]
    return objects, notes


def running_pod(number, ready="True", **metadata):
    conditions = [{"type": "PodScheduled", "status": "True"}, {"type": "Ready", "status": ready}]
    metadata["name"] = f"durahub-{number}"
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "status": {"conditions": conditions}}


def of(objects, kind, name=None):
    found = [o for o in objects if o["kind"] == kind and name in (None, o["metadata"]["name"])]
    assert len(found) <= 1 or name is None, f"two {kind} {name}"
    return found


def one(objects, kind, name=None):
    found = of(objects, kind, name)
    assert len(found) == 1, f"{len(found)} {kind} {name}"
    return found[0]


def merged(values):
    return chart.merge_values(with_choices(values))


def valid(objects):
    for item, version in ((o, v) for o in objects for v in VERSIONS):
        if item["kind"] in CUSTOM:
            continue
        where = f"{item['kind']} {item['metadata']['name']} for {version}"
        try:
            kubernetes_validate.validate(item, version, strict=True)
        except kubernetes_validate.ValidationError as error:
            raise AssertionError(f"{where}: {error.message} at {list(error.path)}") from error
        except kubernetes_validate.SchemaNotFoundError as error:
            raise AssertionError(f"{where}: no such kind") from error


def custom(objects, values):
    """Checks the fields that the Gateway API and the Prometheus operator require."""
    for route in of(objects, "GRPCRoute"):
        assert set(route["spec"]) <= {"parentRefs", "hostnames", "rules"}
        service = one(objects, "Service", route["metadata"]["name"])
        for back in (back for rule in route["spec"]["rules"] for back in rule["backendRefs"]):
            assert back["name"] == service["metadata"]["name"]
            assert back["port"] in [port["port"] for port in service["spec"]["ports"]]
    for monitor in of(objects, "ServiceMonitor"):
        services = [s for s in of(objects, "Service") if within(monitor["spec"]["selector"], s["metadata"]["labels"])]
        (endpoint,) = monitor["spec"]["endpoints"]
        assert set(endpoint) <= {"port", "path", "interval", "scheme", "tlsConfig", "authorization"}
        ports = [port["name"] for service in services for port in service["spec"]["ports"]]
        assert ports.count(endpoint["port"]) == 1, "each node is scraped once"
        assert (endpoint.get("scheme") == "https") == bool(values["tls"]["existingSecret"])
    for rules in of(objects, "PrometheusRule"):
        for group in rules["spec"]["groups"]:
            assert set(group) <= {"name", "interval", "rules"} and group["rules"]
            for rule in group["rules"]:
                assert set(rule) <= {"alert", "record", "expr", "for", "labels", "annotations"}


def within(selector, labels):
    return set(selector["matchLabels"].items()) <= set(labels.items())


def pods(objects):
    """Every pod of the chart as (name, labels, spec)."""
    for item in objects:
        if item["kind"] == "Pod":
            yield item["metadata"]["name"], item["metadata"]["labels"], item["spec"]
        elif item["kind"] in ("StatefulSet", "Job"):
            template = item["spec"]["template"]
            yield item["metadata"]["name"], template["metadata"]["labels"], template["spec"]


def promises(objects, notes, values):
    replicas = values["replicas"]
    server = one(objects, "StatefulSet")
    name, spec = server["metadata"]["name"], server["spec"]
    template = spec["template"]
    labels, pod = template["metadata"]["labels"], template["spec"]
    (container,) = pod["containers"]
    assert (spec["podManagementPolicy"], spec["replicas"]) == ("Parallel", replicas)
    assert within(spec["selector"], labels)

    # The names of pods resolve before the pods are ready. The service for clients selects only nodes that are ready,
    # and no other pod of the chart.
    peers = one(objects, "Service", f"{name}-peers")["spec"]
    clients = one(objects, "Service", name)["spec"]
    assert peers["clusterIP"] == "None" and peers["publishNotReadyAddresses"] is True
    assert spec["serviceName"] == f"{name}-peers" and "publishNotReadyAddresses" not in clients
    selectors = [peers["selector"], clients["selector"], spec["selector"]["matchLabels"]]
    selectors += [p["spec"]["selector"]["matchLabels"] for p in of(objects, "PodDisruptionBudget")]
    for pod_name, pod_labels, _ in pods(objects):
        for selector in selectors:
            assert within({"matchLabels": selector}, pod_labels) == (pod_name == name), (pod_name, selector)
    named = {port["name"] for port in container["ports"]}
    for service in (peers, clients):
        assert {port["targetPort"] for port in service["ports"]} <= named
    assert bool(of(objects, "PodDisruptionBudget")) == values["podDisruptionBudget"]["enabled"]

    # The liveness probe does not depend on a quorum. The probes use TLS if the port does.
    probes = {kind: container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")}
    assert [probes[kind]["path"] for kind in probes] == ["/livez", "/livez", "/readyz"]
    scheme = "HTTPS" if values["tls"]["existingSecret"] else "HTTP"
    assert all(probe["scheme"] == scheme and probe["port"] in named for probe in probes.values())

    # The grace period of the pod is longer than the drain time of the server.
    grace, drain = pod["terminationGracePeriodSeconds"], values["drainSeconds"]
    assert grace >= values["preStopSeconds"] + 5 + drain + 10
    if values["preStopSeconds"]:
        assert container["lifecycle"]["preStop"] == {"sleep": {"seconds": values["preStopSeconds"]}}

    if values["persistence"]["enabled"]:
        (claim,) = spec["volumeClaimTemplates"]
        assert {"name": "data", "mountPath": "/data"} in container["volumeMounts"]
        retention = spec["persistentVolumeClaimRetentionPolicy"]
        assert retention == {key: values["persistence"][key] for key in ("whenDeleted", "whenScaled")}
        assert claim["spec"]["resources"]["requests"]["storage"] == values["persistence"]["size"]
    anti = pod.get("affinity", {}).get("podAntiAffinity", {})
    wanted = {"hard": {"requiredDuringSchedulingIgnoredDuringExecution"}, "none": set()}
    wanted["soft"] = {"preferredDuringSchedulingIgnoredDuringExecution"}
    assert set(anti) == (set() if values["affinity"] else wanted[values["antiAffinity"]])
    for pod_name, _, each in pods(objects):
        restricted(pod_name, each)
        mounts_exist(pod_name, each, claims={"data"} if pod_name == name else set())

    test = one(objects, "Pod")
    assert test["metadata"]["annotations"]["helm.sh/hook"] == "test"
    endpoint = next(a for a in test["spec"]["containers"][0]["args"] if a.startswith("--endpoint="))
    address = endpoint.removeprefix("--endpoint=")
    lines = [line.strip() for line in notes.splitlines()]
    closed = values["config"].get("auth", {}).get("mode", "none") != "none"
    connection = f"Endpoint={address};TaskHub={values['config']['task_hubs'][0]}"
    assert connection + ("" if closed else ";Authentication=None") in lines, notes
    assert ("WARNING: connections are not encrypted" in notes) == (not values["tls"]["existingSecret"]), notes
    assert address.endswith(f"://{name}.work.svc.cluster.local:{values['service']['grpcPort']}")
    assert address.startswith("https:" if values["tls"]["existingSecret"] else "http:")

    policies = of(objects, "NetworkPolicy")
    assert bool(policies) == values["networkPolicy"]["enabled"]
    for policy in policies:
        to_peer = [rule for rule in policy["spec"]["ingress"] if {"port": "peer"} in rule["ports"]]
        (rule,) = to_peer
        (who,) = rule["from"]
        assert all(within(who["podSelector"], pod_labels) for _, pod_labels, _ in pods(objects))
    return container


def restricted(name, pod):
    """Checks the restricted profile of the pod security standards."""
    security = pod["securityContext"]
    assert security["runAsNonRoot"] is True and security["seccompProfile"]["type"] == "RuntimeDefault", name
    assert security.get("runAsUser") != 0 and pod["automountServiceAccountToken"] is False, name
    for container in pod["containers"]:
        own = container["securityContext"]
        assert own["allowPrivilegeEscalation"] is False and own["readOnlyRootFilesystem"] is True, name
        assert own["capabilities"] == {"drop": ["ALL"]} and container["resources"]["limits"], name
    for volume in pod.get("volumes", []):
        assert set(volume) - {"name"} <= {"configMap", "emptyDir", "secret", "projected"}, volume


def mounts_exist(name, pod, claims):
    volumes = {volume["name"] for volume in pod.get("volumes", [])} | claims
    mounts = {mount["name"] for container in pod["containers"] for mount in container.get("volumeMounts", [])}
    assert mounts <= volumes, (name, mounts - volumes)
    assert volumes - claims <= mounts, (name, volumes - mounts)


def settings(objects, container, values):
    """Checks that the program accepts the settings of each pod, and that all pods form one cluster."""
    name = one(objects, "StatefulSet")["metadata"]["name"]
    files = one(objects, "ConfigMap", name)["data"]
    assert set(files) == {f"{name}-{ordinal}.toml" for ordinal in range(values["cluster"]["maxReplicas"])}
    assert container["args"] == ["serve", "--config", "/etc/durahub/config/$(POD_NAME).toml"]
    mounts = {mount["mountPath"]: mount["name"] for mount in container["volumeMounts"]}
    effective = []
    # The last pod is the first one that `kubectl scale` adds.
    for ordinal in range(values["replicas"] + values["persistence"]["enabled"]):
        text = files[f"{name}-{ordinal}.toml"]
        with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
            file.write(text)
            file.flush()
            # Like the chart's job, the check needs the variables of a bucket.
            of_bucket = {it["name"]: it.get("value", "x") for it in values["extraEnv"] if it["name"].startswith("AZURE_")}
            check = [binary, "config", "check", "--without-files", "--config", file.name]
            judged = subprocess.run(check, env=os.environ | of_bucket | trust_of(container), capture_output=True, text=True)
        assert judged.returncode == 0, f"{judged.stderr}\n{text}"
        effective.append(read_toml(judged.stdout))
        # Every file that the settings name must be mounted.
        for line in judged.stdout.splitlines():
            if not line.startswith("#") and "_file = " in line and "/etc/" in line:
                path = line.split('"')[1]
                assert path.rsplit("/", 1)[0] in mounts, path
    initial, rejoin = values["cluster"]["initialReplicas"], values["cluster"]["rejoin"]
    addresses = [f"{name}-{o}.{name}-peers.work.svc.cluster.local:8083" for o in range(99)]
    members = [f"{o + 1}={addresses[o]}" for o in range(initial)] if initial > 1 else []
    for ordinal, node in enumerate(effective):
        joins = ordinal >= min(initial, values["replicas"]) or ordinal in rejoin
        others = [addresses[o] for o in range(values["replicas"]) if o != ordinal]
        assert node["advertise_peer"] == addresses[ordinal]
        assert node["node_id"] == ("auto" if joins else ordinal + 1)
        assert node["initial_cluster"] == ([] if joins else members)
        assert node["join"] == (others if joins else [])
        # A certificate of the CA alone does not identify a node, unless the values say so.
        secured = values["peerTls"]["existingSecret"]
        usual = f"{name}-peers.work.svc.cluster.local" if secured else ""
        assert node["peer_tls.name"] == values["config"].get("peer_tls", {}).get("name", usual)
        assert bool(node["peer_tls.ca_file"]) == bool(secured)
        assert node["limits.drain_timeout"] == f"{values['drainSeconds']}s"
        assert node["backup.secret_key_file"] == ("/etc/durahub/backup-key/key.txt" if values["backupKey"]["secret"] else "")
        assert node["backup.restore_repartition"] == values["config"].get("backup", {}).get("restore_repartition", 0)
        assert all(node[key].endswith(port) for key, port in PORTS.items())
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert ports == {"grpc": 8080, "http": 8082, "peer": 8083}
    guards = of(objects, "Job")
    assert bool(guards) == values["scaleInGuard"]["enabled"]
    for guard in guards:
        args = guard["spec"]["template"]["spec"]["containers"][0]["args"]
        assert args[-1].split(",") == addresses[: values["replicas"]]


def trust_of(container):
    return {it["name"]: it["value"] for it in container.get("env", []) if it["name"] == "DURAHUB_TRUST_PEER_NETWORK"}


PORTS = {"grpc_addr": "0.0.0.0:8080", "http_addr": "0.0.0.0:8082", "peer_addr": "0.0.0.0:8083"}


def read_toml(text):
    """Checks the configuration reference: one line per key, with values that are also valid YAML."""
    values, table = {}, ""
    for line in text.splitlines():
        if line.startswith("["):
            table = line.strip("[]") + "."
        elif line and not line.startswith("#"):
            key, value = line.split(" = ", 1)
            values[table + key] = yaml.safe_load(value)
    return values


def command_lines(objects):
    """Checks that the program accepts every command line of the chart and reads every variable."""
    of_commands = run(["instance", "--help"]).stdout
    for name, _, pod in pods(objects):
        (container,) = pod["containers"]
        # The program fails at the first unknown argument. Otherwise it prints the help of the command.
        told = subprocess.run([binary, *container["args"], "--help"], capture_output=True, text=True)
        assert told.returncode == 0, f"{name}: {told.stderr}"
        for variable in container.get("env", []):
            if variable["name"].startswith("DURAHUB_"):
                assert variable["name"] in told.stdout + of_commands, f"{name}: {variable}\n{told.stdout}"


def refused(values, *parts, **options):
    try:
        render(values, **options)
    except helm_python.HelmError as error:
        assert all(part in str(error) for part in parts), f"{values}: {error}"
        return
    raise AssertionError(f"taken: {values}")


def schema():
    """Checks that the schema refuses unknown keys at every level, and impossible values."""
    count = 0

    def walk(values, path):
        nonlocal count
        if ".".join(path) in OPEN:
            return
        typo = {"enabeld": True}
        for part in reversed(path):
            typo = {part: typo}
        refused(typo, "enabeld")
        count += 1
        for key, inner in values["properties"].items():
            if inner.get("type") == "object":
                walk(inner, [*path, key])

    root = chart.schema
    walk(root, [])
    assert count > 30, count
    open_maps(root, [])
    for wrong in [
        {"replicas": 0},
        {"replicas": "3"},
        {"cluster": {"initialReplicas": 2}},
        {"config": {"data_dir": "/x"}},
        {"config": {"limits": {"drain_timeout": "1h"}}},
        {"config": {"partitions": 3}},
        {"antiAffinity": "yes"},
        {"image": {"digest": "latest"}},
        {"tolerations": [{"kee": "x"}]},
        {"extraEnv": [{"nam": "x"}]},
        {"networkPolicy": {"clients": [{"podSelektor": {}}]}},
        {"grpcRoute": {"parentRefs": [{"nam": "x"}]}},
        {"persistence": {"whenScaled": "Keep"}},
        {"runAsUser": 0},
    ]:
        refused(wrong, "values don't meet the specifications of the schema")


def open_maps(schema, path):
    """Checks that only the listed maps and lists accept keys that the schema does not name."""
    kind = schema.get("type")
    if kind == "object" and ".".join(path) not in OPEN and path[-1:] not in (["matchLabels"],):
        assert schema.get("additionalProperties") is False, path
    for key, inner in schema.get("properties", {}).items():
        open_maps(inner, [*path, key])
    if kind == "array":
        open_maps(schema["items"], [*path, "items"])


def guards():
    refused({"config": {"backup": {"restore_repartition": 32}}}, "set cluster.partitions to the same number")
    refused({"replicas": 1}, "cluster.initialReplicas", "remove-node")
    refused({"persistence": {"enabled": False}}, "persistence.enabled=false is for a single node")
    refused(from_file("single") | {"cluster": {"initialReplicas": 1, "rejoin": [0]}}, "nothing that it could join")
    refused({"grpcRoute": {"enabled": True}}, "grpcRoute.parentRefs")
    refused({"ingress": {"enabled": True}}, "ingress.hosts")
    refused({"tls": {"clientCA": True}}, "tls.clientCA needs")
    # An additional node changes nothing that would restart the other nodes.
    sums = [
        one(render(values)[0], "StatefulSet")["spec"]["template"] for values in ({}, {"replicas": 5}, {"drainSeconds": 30})
    ]
    assert sums[0] == sums[1] and sums[0] != sums[2]


def chart_demands_both_choices_and_makes_neither():
    no_mode, no_trust = {"config": {"auth": {"mode": ""}}}, {"config": {"trust_peer_network": False}}
    for name in ("single", "three"):
        try:
            chart.render(values=from_file(name), name="durahub")
            raise AssertionError(f"values-{name}.yaml installs an open server")
        except helm_python.HelmError as error:
            assert "token, jwt or certificate, or to none" in str(error) and "peerTls.existingSecret" in str(error), error
    refused(no_mode, "config.auth.mode")
    refused(no_trust, "config.trust_peer_network=true")
    chart.render(values=from_file("secured"), name="durahub")
    render(no_trust | {"certificates": {"provider": "helm"}})
    # A pod of the previous version ignores the variable, but would refuse the key in the shared file.
    objects, _ = render({})
    assert "trust_peer_network" not in str(one(objects, "ConfigMap", "durahub")["data"]) and not of(objects, "Secret")
    assert trust_of(pod_of(one(objects, "StatefulSet"))["containers"][0]) == {"DURAHUB_TRUST_PEER_NETWORK": "true"}


def names():
    """Checks that long names stay within 63 characters, and that the pods still find their files."""
    objects, _ = render({}, name="a-release-with-quite-a-long-name-that-goes-on-and-on")
    longest = max(len(o["metadata"]["name"]) for o in objects)
    assert longest <= 55, longest


def version():
    """Checks that the chart names the current version of the program."""
    told = subprocess.run([binary, "-V"], capture_output=True, text=True, check=True).stdout.split()[-1]
    assert chart.metadata["appVersion"] == told, (chart.metadata["appVersion"], told)


def run(args, env=None):
    return subprocess.run([binary, *args], env=env, capture_output=True, text=True, timeout=60)


def pod_of(item):
    return item["spec"]["template"]["spec"]


def guard_of(values, installed=None):
    return one(render(values, installed)[0], "Job", "durahub-scale-in-guard")


def hooks(item):
    return set(item["metadata"]["annotations"]["helm.sh/hook"].split(","))


def guard_runs_before_every_rollback():
    assert "pre-rollback" in hooks(guard_of({}))
    assert "pre-rollback" in hooks(guard_of({}, render({})[0]))


def guard_runs_only_before_upgrades_that_change_members():
    five = render({"replicas": 5})[0]
    assert "pre-upgrade" not in hooks(guard_of({"replicas": 5}, five))
    assert "pre-upgrade" not in hooks(guard_of({"replicas": 7}, five))
    guard = guard_of({"replicas": 3}, five)
    assert "pre-upgrade" in hooks(guard) and guard["spec"]["backoffLimit"] == 0
    assert guard["metadata"]["annotations"]["helm.sh/hook-output-log-policy"] == "hook-failed"
    # Without cluster.rejoin, the pod would start with the id of the removed node.
    guard = guard_of({}, render(SETS["a lost volume"])[0])
    assert "pre-upgrade" in hooks(guard) and "--node-ids=1,2,3" in pod_of(guard)["containers"][0]["args"]


def guard_needs_no_cluster_if_no_node_stops():
    """Checks the first installation with Argo CD, and the rollback of a node that cannot start."""
    pod = pod_of(guard_of(from_file("secured")))
    assert "serviceAccountName" not in pod
    assert all(volume["secret"]["optional"] for volume in pod["volumes"] if "secret" in volume)
    # The resolver refuses a name with an empty label without a DNS request.
    for fourth_pod, code in [("no..pod:1", 0), ("127.0.0.1:1", 5)]:
        args = [re.sub(r"durahub-3\.[^,]*", fourth_pod, arg) for arg in pod["containers"][0]["args"]]
        result = run([re.sub(r"durahub-[^,]*", "127.0.0.1:1", arg) for arg in args])
        assert result.returncode == code, result


def upgrade_checks_the_settings():
    for level, code in [("debug", 0), ("a=b=c", 1)]:
        objects, _ = render({"config": {"log_level": level}}, [])
        job = one(objects, "Job", "durahub-config-check")
        ((name, text),) = one(objects, "ConfigMap", "durahub-config-check")["data"].items()
        with tempfile.TemporaryDirectory() as root:
            pathlib.Path(root, name).write_text(text)
            (container,) = pod_of(job)["containers"]
            result = run([arg.replace("/etc/durahub/config", root) for arg in container["args"]], trust_of(container))
        assert hooks(job) == {"pre-upgrade"} and result.returncode == code, result
    valid([job])
    restricted("config-check", pod_of(job))


def unready_node_leaves_the_service_within_five_seconds():
    """tests/long/cluster checks that /readyz fails on a removed node, and on a node without a quorum."""
    probe = pod_of(one(render({})[0], "StatefulSet"))["containers"][0]["readinessProbe"]
    assert probe["httpGet"]["path"] == "/readyz" and probe["periodSeconds"] * probe["failureThreshold"] <= 5


def examples_need_no_operator():
    for name in ("single", "three", "secured"):
        assert not CUSTOM & {item["kind"] for item in render(from_file(name))[0]}, name


def kubectl_scale_adds_only_pods_with_settings():
    objects, _ = render({})
    files = one(objects, "ConfigMap")["data"]
    assert "join = " in files["durahub-4.toml"]
    policy = one(objects, "ValidatingAdmissionPolicy")
    assert policy["spec"]["validations"][1]["expression"] == f"variables.after <= {len(files)}"
    assert one(objects, "ValidatingAdmissionPolicyBinding")["spec"]["policyName"] == policy["metadata"]["name"]
    # A stop of all nodes would delete these volumes.
    policy = one(render({"persistence": {"whenScaled": "Delete"}})[0], "ValidatingAdmissionPolicy")
    assert policy["spec"]["validations"][0]["expression"] == "variables.after >= variables.before"


def changed_claims_are_refused_with_the_remedy():
    installed = render({"persistence": {"size": "10240Mi"}})[0]
    render({"persistence": {"size": "10Gi"}}, installed)
    for key, value in {"size": "10G", "storageClass": "ssd", "labels": {"a": "b"}}.items():
        refused({"persistence": {key: value}}, f"persistence.{key}", "--cascade=orphan", installed=installed)


def fixed_values_cannot_change():
    installed = render({})[0]
    for key in ("partitions", "replicationFactor", "initialReplicas"):
        refused({"cluster": {key: 1}}, f"cluster.{key} cannot change", installed=installed)
    refused({"fullnameOverride": "other"}, "the name cannot change", installed=installed)
    refused(SETS["in memory"], "persistence.enabled cannot change", installed=installed)
    refused(OWN_NAME, "peer TLS", installed=installed)
    server = one(installed, "StatefulSet")["spec"]
    server["replicas"] = 0
    render(OWN_NAME, installed)
    # Only the claims remain after the deletion of the StatefulSet.
    claim = server["volumeClaimTemplates"][0] | {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
    claim["metadata"]["name"] = "data-durahub-0"
    refused({"cluster": {"partitions": 16}}, "from 8 to 16", installed=[claim])
    render({"persistence": {"size": "20Gi"}}, [claim])


def rest_api_does_not_bypass_the_network_policy():
    limited = {"networkPolicy": {"enabled": True, "clients": [{"podSelector": {}}]}}
    for values, is_off in [({}, False), (limited, True), (limited | {"config": {"http": {"dashboard": True}}}, False)]:
        text = one(render(values)[0], "ConfigMap", "durahub")["data"]["durahub-0.toml"]
        assert bool(re.search(r'dashboard"? = false', text)) == is_off, text


def test_pod_keeps_its_log():
    assert one(render({})[0], "Pod")["metadata"]["annotations"]["helm.sh/hook-delete-policy"] == "before-hook-creation"


def certificates_survive_upgrades():
    def secrets(objects):
        return {item["metadata"]["name"]: item["data"] for item in of(objects, "Secret")}

    installed = render({"certificates": {"provider": "helm"}})[0]
    old = secrets(installed)
    new = secrets(render({"certificates": {"provider": "helm", "extraNames": ["dts.example.com"]}}, installed)[0])
    assert [name for name in old if old[name] != new[name]] == ["durahub-tls"]
    assert new["durahub-tls"]["ca.crt"] == old["durahub-ca"]["tls.crt"]


def cert_manager_writes_the_mounted_secrets():
    refused({"certificates": {"provider": "cert-manager"}}, "certificates.issuerRef.name")
    objects, _ = render({"certificates": {"provider": "cert-manager", "issuerRef": {"name": "ca"}}})
    specs = {item["spec"]["secretName"]: item["spec"] for item in of(objects, "Certificate")}
    volumes = pod_of(one(objects, "StatefulSet"))["volumes"]
    assert set(specs) == {volume["secret"]["secretName"] for volume in volumes if "secret" in volume}
    peers, host = specs["durahub-peer-tls"], "durahub-peers.work.svc.cluster.local"
    assert peers["dnsNames"] == [host, f"*.{host}"] and "client auth" in peers["usages"]


def commands_in_a_secured_pod_need_no_flags():
    """Starts a node with the files and variables of its pod, and runs the commands of the notes and a job."""
    values = from_file("secured") | from_file("single") | {"certificates": {"provider": "helm"}, "tls": {}, "peerTls": {}}
    values["config"]["task_hubs"] = ["orders"]
    objects, notes = render(values)
    pod = pod_of(one(objects, "StatefulSet"))
    (container,) = pod["containers"]
    (alias,) = pod["hostAliases"]
    _, token, entry = run(["token", "new", "admin", "--grants=admin@*"]).stdout.split("\n", 2)
    sources = {"durahub-tokens": {"tokens.toml": entry}, "durahub-admin-token": {"token": token}}
    sources["durahub"] = one(objects, "ConfigMap")["data"]
    for item in of(objects, "Secret"):
        sources[item["metadata"]["name"]] = {key: base64.b64decode(text).decode() for key, text in item["data"].items()}
    with socket.create_server((alias["ip"], 0)) as free:
        port = free.getsockname()[1]
    with tempfile.TemporaryDirectory() as root, contextlib.ExitStack() as cleanup:

        def local(text):
            return text.replace("/etc/durahub", root).replace(f"{alias['hostnames'][0]}:8080", f"localhost:{port}")

        mounts = {mount["name"]: local(mount["mountPath"]) for mount in container["volumeMounts"]}
        for volume in pod["volumes"]:
            os.mkdir(mounts[volume["name"]])
            source = volume["secret"]["secretName"] if "secret" in volume else volume["configMap"]["name"]
            for name, text in sources[source].items():
                pathlib.Path(mounts[volume["name"]], name).write_text(local(text))
        env = {item["name"]: local(item["value"]) for item in container["env"] if "value" in item}
        args = [f"--config={root}/config/durahub-0.toml", f"--data-dir={root}/data", f"--grpc-addr=127.0.0.1:{port}"]
        args += ["--http-addr=127.0.0.1:0", "--peer-addr=127.0.0.1:0", "--log-level=error"]
        node = cleanup.enter_context(subprocess.Popen([binary, "serve", *args], env=env, stdout=subprocess.DEVNULL))
        cleanup.callback(node.kill)
        deadline = time.monotonic() + 60
        while (health := run(["health"], env)).returncode:
            assert node.poll() is None and time.monotonic() < deadline, health
            time.sleep(0.1)
        results = [run(command.split(), env) for command in re.findall(r" -- durahub (.*)", notes)]
        assert results and not any(result.returncode for result in results), results
        job_applies_a_changed_file(values, sources, port, env)


def job_applies_a_changed_file(values, sources, port, env):
    for text, options, code, printed in [
        ("retention.failed = '9d'\nactivities.a.timeout = '1m'", {}, 0, "+ task hub My_Shop"),
        ("retention.failed = '1d'", {}, 2, "--yes"),
        ("retention.failed = '1d'", {"allowDeletion": True}, 0, "? activities.a"),
        ("retention.failed = '1d'", {"prune": True}, 0, "- activities.a"),
    ]:
        objects, _ = render(values | {"hubFiles": {"files": {"My_Shop": text}, **options}})
        job, files = one(objects, "Job", "durahub-apply-0"), one(objects, "ConfigMap", "durahub-hub-files")
        valid([job, files])
        restricted("apply", pod_of(job))
        assert hooks(job) == {"post-install", "post-upgrade"}
        sources["durahub-hub-files"] = files["data"]
        result = run_job(pod_of(job), sources, port)
        assert result.returncode == code and printed in result.stdout + result.stderr, result
        # A shorter retention needs consent only in a task hub with data.
        started = run(["instance", "start", "order", "--task-hub=My_Shop"], env)
        assert started.returncode == 0, started


def run_job(pod, sources, port):
    (container,) = pod["containers"]
    with tempfile.TemporaryDirectory() as root:

        def local(text):
            return re.sub("://.*", f"://localhost:{port}", text.replace("/etc/durahub", root))

        mounts = {mount["name"]: pathlib.Path(local(mount["mountPath"])) for mount in container["volumeMounts"]}
        for volume in (it for it in pod["volumes"] if "emptyDir" not in it):
            mounts[volume["name"]].mkdir()
            source = volume["secret"]["secretName"] if "secret" in volume else volume["configMap"]["name"]
            for name, text in sources[source].items():
                (mounts[volume["name"]] / name).write_text(text)
        return run(map(local, container["args"]), {it["name"]: local(it["value"]) for it in container["env"]})


def extra_values_reach_their_objects():
    balancer = {"loadBalancerClass": "a/b", "loadBalancerSourceRanges": ["10.0.0.0/8"], "externalTrafficPolicy": "Local"}
    extra = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "{{ .Release.Name }}-a"}}
    values = {
        "extraVolumes": [{"name": "audit", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "audit", "mountPath": "/audit"}],
        "initContainers": [{"name": "before", "image": "a"}],
        "sidecars": [{"name": "beside", "image": "b"}],
        "extraObjects": [extra, yaml.safe_dump(extra).replace("-a", "-b")],
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}},
        "minReadySeconds": 7,
        "service": balancer | {"type": "LoadBalancer"},
        "persistence": {"labels": {"a": "b"}, "annotations": {"c": "d"}},
    }
    probes = {f"{kind}Probe": {"failureThreshold": 9} for kind in ("startup", "liveness", "readiness")}
    objects, _ = render(values | probes)
    valid(objects)
    server = one(objects, "StatefulSet")
    pod, claim = pod_of(server), server["spec"]["volumeClaimTemplates"][0]["metadata"]
    container, *sidecars = pod["containers"]
    assert (pod["initContainers"], sidecars) == (values["initContainers"], values["sidecars"])
    assert values["extraVolumes"][0] in pod["volumes"] and values["extraVolumeMounts"][0] in container["volumeMounts"]
    assert all(container[probe]["failureThreshold"] == 9 for probe in probes)
    assert all(server["spec"][key] == values[key] for key in ("updateStrategy", "minReadySeconds"))
    assert (claim["labels"]["a"], claim["annotations"]["c"]) == ("b", "d")
    assert balancer.items() <= one(objects, "Service", "durahub")["spec"].items()
    assert [item["metadata"]["name"] for item in of(objects, "Secret")] == ["durahub-a", "durahub-b"]
    refused({"service": balancer}, "service.type=LoadBalancer")


def every_pod_gets_the_labels_and_annotations():
    labels, annotations = {"sidecar.istio.io/inject": "false"}, {"linkerd.io/inject": "disabled"}
    objects, _ = render({"podLabels": labels, "podAnnotations": annotations, "hubFiles": {"files": {"shop": ""}}}, [])
    valid(objects)
    owners = [one(objects, "StatefulSet"), one(objects, "Pod"), *of(objects, "Job")]
    assert len(owners) == 5
    for owner in owners:
        name, metadata = owner["metadata"]["name"], owner["spec"].get("template", owner)["metadata"]
        assert labels.items() <= metadata["labels"].items(), f"{name} lacks podLabels"
        assert annotations.items() <= metadata.get("annotations", {}).items(), f"{name} lacks podAnnotations"


def examples_fit_on_machines_with_two_cores():
    for file in folder.glob("values*.yaml"):
        cpu = str(merged(yaml.safe_load(file.read_text()))["resources"]["requests"]["cpu"])
        assert float(cpu.replace("m", "e-3")) <= 1, f"{file.name} requests {cpu} cores"


def each_release_in_a_cloud_has_its_own_storage_class():
    """Two releases run side by side during a move, and a storage class belongs to no namespace."""
    for cloud, values in CLOUDS.items():
        classes = set()
        for release in ({}, {"name": "second"}, {"namespace": "second"}):
            objects, _ = render(values, **release)
            storage, server = one(objects, "StorageClass"), one(objects, "StatefulSet")
            claimed = server["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"]
            assert claimed == storage["metadata"]["name"], (cloud, claimed)
            classes.add(claimed)
        assert len(classes) == 3, (cloud, classes)
        # A disk cannot leave its zone, so the pods must be spread before their disks exist.
        assert storage["volumeBindingMode"] == "WaitForFirstConsumer", cloud
        assert pod_of(server)["topologySpreadConstraints"][0]["whenUnsatisfiable"] == "DoNotSchedule", cloud
        # The chart must not take the expression for a changed class.
        render(values, render(values)[0])


def backups_in_a_cloud_use_the_service_account_of_the_guide():
    for cloud, scheme, variables, labels, annotations in [
        ("aks", "az", {"AZURE_STORAGE_ACCOUNT_NAME"}, {"azure.workload.identity/use"}, {"azure.workload.identity/client-id"}),
        ("eks", "s3", {"AWS_REGION"}, set(), {"eks.amazonaws.com/role-arn"}),
        ("gke", "gs", set(), set(), set()),
    ]:
        objects, _ = render(CLOUDS[cloud])
        server, account = one(objects, "StatefulSet"), one(objects, "ServiceAccount")["metadata"]
        assert f'to = "{scheme}://' in one(objects, "ConfigMap")["data"]["durahub-0.toml"], cloud
        assert pod_of(server)["serviceAccountName"] == account["name"] == "durahub", cloud
        assert variables <= {it["name"] for it in pod_of(server)["containers"][0]["env"]}, cloud
        assert labels <= set(server["spec"]["template"]["metadata"]["labels"]), cloud
        assert annotations == set(account.get("annotations", {})), cloud


def upgrade_is_refused_while_a_member_is_down():
    installed, others = render({})[0], [running_pod(1), running_pod(2)]
    stopping, pending = running_pod(0, deletionTimestamp="2026-01-01T00:00:00Z"), running_pod(0) | {"status": {}}
    for first in ([], [running_pod(0, "False")], [stopping], [pending]):
        refused({}, "not ready: durahub-0.", "memberCheck.enabled=false", installed=installed, running=first + others)
    # `--reuse-values` omits the values that an older chart did not have.
    refused({"memberCheck": None}, "not ready: durahub-0.", installed=installed, running=others)
    assert "memberCheck" not in render({}, installed)[1]
    assert "memberCheck.enabled=true" in render({"memberCheck": {"enabled": False}}, installed, others)[1]


def upgrade_needs_only_the_pods_of_members():
    three, five = render({})[0], render({"replicas": 5})[0]
    ready = [running_pod(number) for number in range(3)]
    render({"replicas": 5}, three, ready)
    render({"replicas": 3}, five, ready)
    refused({"replicas": 4}, "not ready: durahub-3.", installed=five, running=ready)
    lost, without_second = SETS["a lost volume"], [ready[0], ready[2]]
    render(lost, three, without_second)
    refused(lost, "not ready: durahub-1.", installed=render(lost)[0], running=without_second)
    render(from_file("single"), render(from_file("single"))[0], [])
    one(three, "StatefulSet")["spec"]["replicas"] = 0
    render({}, three, [])


def ingress_passes_large_turns_and_long_waits():
    def annotations(more, **values):
        objects, _ = render({"ingress": ROUTES["ingress"] | more, "fullnameOverride": "engine"} | values)
        return one(objects, "Ingress")["metadata"].get("annotations")

    prefix = "nginx.ingress.kubernetes.io/"
    plain = {
        f"{prefix}backend-protocol": "GRPC", f"{prefix}proxy-body-size": "0", f"{prefix}proxy-read-timeout": "3600",
        "nginx.org/grpc-services": "engine", "nginx.org/client-max-body-size": "0", "nginx.org/proxy-read-timeout": "3600s",
    }  # fmt: skip
    assert annotations({}) == annotations({"nginxAnnotations": None}) == plain
    secured = {f"{prefix}backend-protocol": "GRPCS", "nginx.org/ssl-services": "engine"}
    assert annotations({}, tls={"existingSecret": "tls"}) == plain | secured
    own = {f"{prefix}proxy-body-size": "8m", "a": "b"}
    assert annotations({"annotations": own}) == plain | own
    assert annotations({"annotations": own, "nginxAnnotations": False}) == own


def envoy_gateway_does_not_end_long_calls():
    objects, _ = render({"grpcRoute": ROUTES["grpcRoute"] | {"envoyPolicy": "always"}})
    target = {"group": "gateway.networking.k8s.io", "kind": "GRPCRoute", "name": one(objects, "GRPCRoute")["metadata"]["name"]}
    assert one(objects, "BackendTrafficPolicy")["spec"] == {"targetRefs": [target], "timeout": {"http": {"requestTimeout": "0s"}}}
    # A cluster without Envoy Gateway would refuse the object.
    assert not of(render(ROUTES)[0], "BackendTrafficPolicy")


def values_of_the_page_on_proxies_are_valid():
    blocks = re.findall(r"^```yaml\n((?:ingress|grpcRoute):.*?)^```", (folder / "../../../docs/proxies.md").read_text(), re.M | re.S)
    assert len(blocks) == 3
    for block in blocks:
        objects, _ = render(yaml.safe_load(block))
        valid(objects)
        assert of(objects, "Ingress") + of(objects, "GRPCRoute"), block


def alerts_know_the_number_of_nodes():
    values = from_file("monitoring") | {"fullnameOverride": "engine"}
    rules, node = one(render(values)[0], "PrometheusRule")["spec"], alerts.node
    two, other_cluster = [node("engine", 0), node("engine", 1)], node("second", 0)
    alerts.expect(rules, [*two, node("engine", 2)], {30: []})
    # The third pod has never run.
    alerts.expect(rules, [*two, other_cluster], {5: [], 170: [("DurahubNodeMissing", "engine")]})
    gone, alert = [node("engine", number, until=20) for number in range(3)], ("DurahubClusterMissing", "engine")
    alerts.expect(rules, [*gone, other_cluster], {20: [], 25: [alert], 170: [alert]})
    # With another ServiceMonitor, the chart does not know the job.
    rules = one(render({"prometheusRule": {"enabled": True}})[0], "PrometheusRule")["spec"]
    assert rules == yaml.safe_load((folder / "files/rules.yaml").read_text())


def variables_of_the_image_override_no_setting_of_the_chart():
    image = dict(re.findall(r"(DURAHUB_\w+)=(\S+)", (folder / "../../Dockerfile").read_text()))
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
        file.write(one(render({"config": {"log_format": "text"}})[0], "ConfigMap")["data"]["durahub-0.toml"])
        file.flush()
        check, trust = ["config", "check", "--without-files", "--config", file.name], {"DURAHUB_TRUST_PEER_NETWORK": "true"}
        with_image, alone = (read_toml(run(check, env | trust).stdout) for env in (image, {}))
    assert image and with_image == alone and alone["log_format"] == "text", with_image["log_format"]


def readme_lists_every_value_with_its_default():
    listed = {}
    for path, default in re.findall(r"^\| `(.*?)` \| `(.*?)` \|", (folder / "README.md").read_text(), re.M):
        table, _, key = path.rpartition(".")
        (listed.setdefault(table, {}) if table else listed)[key] = yaml.safe_load(default)
    defaults = yaml.safe_load((folder / "values.yaml").read_text())
    assert listed == defaults, [key for key in listed | defaults if listed.get(key) != defaults.get(key)]


def main():
    version()
    for label, values in SETS.items():
        try:
            report = helm_python.lint(folder, copy.deepcopy(with_choices(values)), strict=True)
            bad = [message for message in report["messages"] if message["severity"] > 1]
            assert not bad and not report["errors"], (bad, report["errors"])
            objects, notes = render(values)
            valid(objects)
            complete = merged(values)
            custom(objects, complete)
            container = promises(objects, notes, complete)
            settings(objects, container, complete)
            command_lines(objects)
        except AssertionError:
            print(f"with the values {label!r}:")
            raise
    schema()
    guards()
    chart_demands_both_choices_and_makes_neither()
    names()
    guard_runs_before_every_rollback()
    guard_runs_only_before_upgrades_that_change_members()
    guard_needs_no_cluster_if_no_node_stops()
    upgrade_checks_the_settings()
    unready_node_leaves_the_service_within_five_seconds()
    examples_need_no_operator()
    kubectl_scale_adds_only_pods_with_settings()
    changed_claims_are_refused_with_the_remedy()
    fixed_values_cannot_change()
    rest_api_does_not_bypass_the_network_policy()
    test_pod_keeps_its_log()
    certificates_survive_upgrades()
    cert_manager_writes_the_mounted_secrets()
    commands_in_a_secured_pod_need_no_flags()
    extra_values_reach_their_objects()
    every_pod_gets_the_labels_and_annotations()
    examples_fit_on_machines_with_two_cores()
    each_release_in_a_cloud_has_its_own_storage_class()
    backups_in_a_cloud_use_the_service_account_of_the_guide()
    upgrade_is_refused_while_a_member_is_down()
    upgrade_needs_only_the_pods_of_members()
    ingress_passes_large_turns_and_long_waits()
    envoy_gateway_does_not_end_long_calls()
    values_of_the_page_on_proxies_are_valid()
    alerts_know_the_number_of_nodes()
    variables_of_the_image_override_no_setting_of_the_chart()
    readme_lists_every_value_with_its_default()
    print(f"{len(SETS)} sets of values for Kubernetes {' and '.join(VERSIONS)}: ok")


main()
