"""Compares dashboard, alert rules, their page and scaler with the metrics of the program: `promql.py DEPLOY METRICS`.

METRICS is a JSON object with the labels of each metric. Every expression must be valid. The metrics in it must exist,
and must have the labels that the expression uses.
"""

import json
import pathlib
import re
import sys

import alerts
import promql_parser as promql
import yaml

deploy = pathlib.Path(sys.argv[1])
METRICS = {name: set(labels) for name, labels in json.loads(pathlib.Path(sys.argv[2]).read_text()).items()}
# Labels that Prometheus adds to each series. The operator sets `namespace`; without the operator it is empty.
SCRAPED = {"job", "instance", "namespace"}


def labels_of(series, where):
    if series == "up":
        return SCRAPED
    for suffix in ("", "_bucket", "_sum", "_count"):
        name = series.removesuffix(suffix) if suffix else series
        if name in METRICS and (suffix == "" or series.endswith(suffix)):
            return METRICS[name] | SCRAPED | ({"le"} if suffix == "_bucket" else set())
    raise AssertionError(f"{where}: there is no metric {series}")


def check(text, where):
    # The parser does not know the variables of Grafana. They are replaced by a duration or a text.
    expression = promql.parse(text.replace("$__rate_interval", "5m"))
    selectors, grouped = [], []

    def visit(node):
        if isinstance(node, promql.MatrixSelector):
            selectors.append(node.vector_selector)
        elif isinstance(node, promql.VectorSelector):
            selectors.append(node)
        elif isinstance(node, promql.AggregateExpr) and node.modifier is not None:
            grouped.extend(node.modifier.labels)
        return True

    promql.walk(expression, visit)
    assert selectors, f"{where}: asks for nothing"
    known = set()
    for selector in selectors:
        labels = labels_of(selector.name, where)
        known |= labels
        for matcher in selector.matchers.matchers:
            assert matcher.name in labels, f"{where}: {selector.name} has no label {matcher.name}"
    for label in grouped:
        assert label in known, f"{where}: nothing in it has the label {label}"
    return known


def rules():
    text = (deploy / "prometheus/rules.yaml").read_text()
    titles = re.findall(r"^### (\w+)$", (deploy / "../docs/alerts.md").read_text(), re.M)
    names = []
    for rule in (rule for group in yaml.safe_load(text)["groups"] for rule in group["rules"]):
        name = rule["alert"]
        names.append(name)
        known = check(rule["expr"], name)
        assert rule["labels"]["severity"] in ("critical", "warning", "info"), name
        assert set(rule["annotations"]) == {"summary", "runbook"}, name
        assert rule["annotations"]["runbook"] == f"docs/alerts.md#{name.lower()}", name
        for label in re.findall(r"\$labels\.(\w+)", rule["annotations"]["summary"]):
            assert label in known, f"{name}: no label {label} to tell"
    assert names == titles, f"alerts and titles of docs/alerts.md differ: {set(names) ^ set(titles) or 'their order'}"
    return len(names)


def board():
    board = json.loads((deploy / "grafana/durahub.json").read_text())
    ids = [panel["id"] for panel in board["panels"]]
    assert len(ids) == len(set(ids)), "two panels with one id"
    variables = {variable["name"] for variable in board["templating"]["list"]}
    count = 0
    for panel in board["panels"]:
        for target in panel.get("targets", []):
            where = f"panel {panel['title']!r}"
            for variable in re.findall(r"\$(\w+)", target["expr"]):
                assert variable in variables or variable == "__rate_interval", f"{where}: ${variable}"
            known = check(target["expr"], where)
            for label in re.findall(r"{{(\w+)}}", target["legendFormat"]):
                assert label in known, f"{where}: no label {label} for the legend"
            count += 1
        assert panel["type"] == "row" or panel["targets"], panel["title"]
    for variable in board["templating"]["list"]:
        for series, label in re.findall(r"label_values\((\w+), (\w+)\)", str(variable["query"])):
            assert label in labels_of(series, f"variable {variable['name']}")
    return count


def scaler():
    scaled = yaml.safe_load((deploy / "keda/workers.yaml").read_text())
    for trigger in scaled["spec"]["triggers"]:
        check(trigger["metadata"]["query"], "keda/workers.yaml")
    # The server itself refuses other names and kinds (tests/server/reading/scaler.rs).
    external = yaml.safe_load((deploy / "keda/workers-external.yaml").read_text())
    for trigger in external["spec"]["triggers"]:
        names = {"scalerAddress", "taskhubName", "workItemType", "maxConcurrentWorkItemsCount"}
        assert trigger["type"] in ("external", "external-push") and set(trigger["metadata"]) == names, trigger
        assert trigger["metadata"]["workItemType"] in ("Orchestration", "Activity", "Entity"), trigger
        assert int(trigger["metadata"]["maxConcurrentWorkItemsCount"]) > 0, trigger
        # The manual asks for only this name in the certificate.
        assert trigger["metadata"]["scalerAddress"].endswith(".svc.cluster.local:8080"), trigger
    kinds = [trigger["metadata"]["workItemType"] for trigger in external["spec"]["triggers"]]
    assert kinds == ["Orchestration", "Activity", "Entity"], kinds


def alerts_fire_for_nodes_that_are_gone():
    rules = yaml.safe_load((deploy / "prometheus/rules.yaml").read_text())
    node, two = alerts.node, [alerts.node("engine", 0), alerts.node("engine", 1)]
    missing, down = ("DurahubNodeMissing", "engine"), ("DurahubNodeDown", "engine")
    alerts.expect(rules, [*two, node("engine", 2, until=20)], {20: [], 25: [], 35: [missing]})
    # The name of this job does not contain "durahub".
    alerts.expect(rules, [*two, node("engine", 2, until=20, stays_listed=True)], {25: [down]})
    other_program = [{"series": 'up{namespace="work", job="shop", instance="shop-0"}', "values": "0x180"}]
    alerts.expect(rules, [*two, other_program], {30: []})
    gone = [node("engine", number, until=20) for number in range(3)]
    alerts.expect(rules, gone, {25: [("DurahubClusterMissing", "engine")], 170: [("DurahubClusterMissing", "")]})
    alerts.expect(rules, [*gone, node("second", 0)], {25: [("DurahubClusterMissing", "engine")]})


def alert_fires_before_the_data_outgrows_the_memory():
    rules = yaml.safe_load((deploy / "prometheus/rules.yaml").read_text())
    labels = '{namespace="work", job="engine", instance="engine-0"}'
    memory = [
        {"series": f"durahub_store_memory_bytes{labels}", "values": "100+2x180"},
        {"series": f"durahub_memory_budget_bytes{labels}", "values": "1000x180"},
    ]
    alerts.expect(rules, [alerts.node("engine", 0), memory], {60: [], 70: [("DurahubDataOutgrowsMemory", "engine")]})


def alert_for_damaged_rows_outlasts_their_repair():
    rules = yaml.safe_load((deploy / "prometheus/rules.yaml").read_text())
    labels = '{namespace="work", job="engine", instance="engine-0"}'
    damaged = [{"series": f"durahub_store_damaged_partitions{labels}", "values": "0x9 1 0x170"}]
    fired = [("DurahubRowsDamaged", "engine")]
    alerts.expect(rules, [alerts.node("engine", 0), damaged], {9: [], 10: fired, 60: fired, 75: []})


def alert_fires_for_moves_that_keep_failing_and_not_during_an_upgrade():
    rules = yaml.safe_load((deploy / "prometheus/rules.yaml").read_text())
    labels = '{namespace="work", job="engine", instance="engine-0"}'
    never, once, always, stuck = "0x180", "0x9 1x170", "0+0.2x180", [("DurahubMovesStuck", "engine")]
    for moves, merges, waiting, fired in [
        (once, once, "1x20 0x159", []),
        (always, never, never, stuck),
        (never, always, never, stuck),
        (never, never, "1x180", []),
    ]:
        values = {"failed_moves_total": moves, "failed_merges_total": merges, "moves_waiting": waiting}
        series = [{"series": f"durahub_store_{name}{labels}", "values": it} for name, it in values.items()]
        alerts.expect(rules, [alerts.node("engine", 0), series], {25: [], 60: fired})


def alert_fires_for_an_outage_and_not_for_retries():
    rules = yaml.safe_load((deploy / "prometheus/rules.yaml").read_text())
    series = []
    for name, runs, failed in [("busy", "0+100x60", "0+20x60"), ("rare", "0+1x60", "0+1x60"), ("down", "0+20x60", "0x29 0+20x30")]:
        labels = f'{{namespace="work", job="engine", hub="shop", kind="activity", name="{name}"}}'
        series += [{"series": f"durahub_runs_total{labels}", "values": runs}, {"series": f"durahub_runs_failed_total{labels}", "values": failed}]
    alerts.expect(rules, [alerts.node("engine", 0), series], {30: [], 35: [("DurahubActivityFails", "engine")]})


def alert_fires_for_one_activity_that_keeps_failing():
    """The first node leads the activity's partition for half an hour, and then the second one does. It succeeds after 90 minutes."""
    rules = yaml.safe_load((deploy / "prometheus/rules.yaml").read_text())
    series = []
    for number, hub, values in [(0, "shop", "0+60x29 0x150"), (1, "shop", "0x29 1800+60x60 0x90"), (0, "mail", "3000x180"), (1, "mail", "3000x180")]:
        labels = f'{{namespace="work", job="engine", instance="engine-{number}", hub="{hub}"}}'
        series.append({"series": f"durahub_longest_retry_seconds{labels}", "values": values})
    firing = {59: [], 62: [("DurahubActivityKeepsFailing", "engine")], 97: []}
    alerts.expect(rules, [alerts.node("engine", 0), alerts.node("engine", 1), series], firing)


def alerts_for_long_retries_and_compensations_outlast_a_new_leader():
    """After half an hour, no node leads the partition for two minutes."""
    rules = yaml.safe_load((deploy / "prometheus/rules.yaml").read_text())
    series = []
    for metric in ["durahub_longest_retry_seconds", "durahub_longest_undoing_seconds"]:
        for number, values in [(0, "4000x29 0x150"), (1, "0x31 4000x28 0x120")]:
            labels = f'{{namespace="work", job="engine", instance="engine-{number}", hub="shop"}}'
            series.append({"series": f"{metric}{labels}", "values": values})
    both = [("DurahubActivityKeepsFailing", "engine"), ("DurahubUndoingSlow", "engine")]
    alerts.expect(rules, [alerts.node("engine", 0), alerts.node("engine", 1), series], {29: both, 31: both, 40: both, 70: []})


def alert_fires_for_a_gap_of_a_schedule_and_outlasts_a_new_leader():
    """The gap is in the first sample of a node that has just started. After an hour, no node reports it for two minutes."""
    rules = yaml.safe_load((deploy / "prometheus/rules.yaml").read_text())
    series = []
    for number, values in [(0, "_x10 1x49 0x120"), (1, "0x61 1x59 0x58")]:
        labels = f'{{namespace="work", job="engine", instance="engine-{number}", hub="shop"}}'
        series.append({"series": f"durahub_schedules_with_gaps{labels}", "values": values})
    by_design = 'durahub_schedule_runs_omitted_total{namespace="work", job="engine", hub="polls", reason="skipped"}'
    series.append({"series": by_design, "values": "0+10x180"})
    alert = [("DurahubScheduleLosesRuns", "engine")]
    alerts.expect(rules, [alerts.node("engine", 0), series], {9: [], 10: alert, 61: alert, 120: alert, 130: []})


def alerts_fire_for_a_late_backup_and_for_its_gap():
    rules = yaml.safe_load((deploy / "prometheus/rules.yaml").read_text())
    labels = '{namespace="work", job="engine", instance="engine-0"}'
    backup = [
        {"series": f"durahub_backup_moment_interval_seconds{labels}", "values": "60x180"},
        {"series": f"durahub_backup_moment_age_seconds{labels}", "values": "70x19 60+60x19 70x140"},
        {"series": f"durahub_backup_gaps_total{labels}", "values": "0x39 1x140"},
    ]
    firing = {22: [], 30: [("DurahubBackupBehind", "engine")], 45: [("DurahubBackupGap", "engine")], 110: []}
    alerts.expect(rules, [alerts.node("engine", 0), backup], firing)


def samples():
    """Tests that the checks above can fail."""
    for bad in ["sum(durahub_ready", "durahub_raedy", 'durahub_ready{hub="x"}', "sum by (hub) (durahub_ready)", "1"]:
        try:
            check(bad, "sample")
        except (AssertionError, ValueError):
            continue
        raise AssertionError(f"taken: {bad}")


samples()
scaler()
alerts_fire_for_nodes_that_are_gone()
alert_fires_before_the_data_outgrows_the_memory()
alert_for_damaged_rows_outlasts_their_repair()
alert_fires_for_moves_that_keep_failing_and_not_during_an_upgrade()
alert_fires_for_an_outage_and_not_for_retries()
alert_fires_for_one_activity_that_keeps_failing()
alerts_for_long_retries_and_compensations_outlast_a_new_leader()
alert_fires_for_a_gap_of_a_schedule_and_outlasts_a_new_leader()
alerts_fire_for_a_late_backup_and_for_its_gap()
counts = rules(), board()
print(f"{counts[0]} rules, {counts[1]} expressions of the board: ok")
