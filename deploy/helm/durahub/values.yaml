# Default values of the Durahub chart. Helm refuses keys that are not in values.schema.json.
# The files values-single.yaml, values-three.yaml and values-secured.yaml contain values for common installations.
# In a cloud, add values-aks.yaml, values-eks.yaml or values-gke.yaml to values-three.yaml.

# Replaces the name of the chart (durahub) in the names of all objects.
nameOverride: ""
# Replaces the release name and the chart name in the names of all objects.
fullnameOverride: ""

image:
  # Name of the image in your registry. Build the image with deploy/Dockerfile.
  repository: durahub
  # Tag of the image. If it is empty, the chart uses its own version of Durahub (appVersion).
  tag: ""
  # Digest of the image (sha256:...). If it is set, the chart uses the digest instead of the tag.
  digest: ""
  pullPolicy: IfNotPresent
# Names of the secrets that Kubernetes needs to pull the image.
imagePullSecrets: []

# Number of nodes: 1, 3 or 5. To add nodes to a running cluster, raise this number. To remove nodes, see
# docs/kubernetes.md#fewer-nodes.
replicas: 3

cluster:
  # Number of nodes at the first start of the cluster. Never change this number afterwards.
  initialReplicas: 3
  # Maximum number of nodes for `kubectl scale`. The chart writes a configuration file for each of these pods.
  maxReplicas: 15
  # Number of voting replicas of each partition. It cannot change after the first start of the cluster.
  replicationFactor: 3
  # Number of partitions, each with its own Raft group. Only a restore can change it; see docs/moving.md.
  partitions: 8
  # Numbers of the pods that have lost their volume, for example [1] for the pod durahub-1. These pods join the cluster
  # with a new node id. See docs/recovery.md#a-lost-volume.
  rejoin: []
  # Allows `replicas` to be less than initialReplicas. First run `durahub cluster remove-node` for each node that will
  # stop. Then set this value to true and lower `replicas`.
  scaledIn: false
  # DNS domain of the Kubernetes cluster.
  domain: cluster.local

# Jobs apply these files after each installation and upgrade. See docs/hub-file.md#with-helm.
hubFiles:
  # The text of each file, by the name of its task hub: --set-file hubFiles.files.shop=hub.toml
  files: {}
  # Removes the entries that a file lacks, even schedules that an app has created.
  prune: false
  # Confirms changes that can delete data, such as a shorter retention.
  allowDeletion: false
  # How long a job waits for nodes that are starting or being upgraded. Keep it below Helm's --timeout.
  wait: 4m

# Runs a job that refuses an upgrade with invalid settings, before a node restarts. Turn it off for an upgrade that
# creates a secret for extraEnv, because the job runs before this secret exists.
configCheck:
  enabled: true
# Runs a job that refuses an upgrade or a rollback if it stops a member of the cluster, or starts a node with a removed
# id.
scaleInGuard:
  enabled: true
# Refuses an upgrade while a node is down, because the restart of another node could cost the quorum. Turn it off for an
# upgrade that repairs this node. See docs/kubernetes.md#while-a-node-is-down.
memberCheck:
  enabled: true
# Refuses a `kubectl scale` that stops some of the nodes or exceeds cluster.maxReplicas. The policy needs Kubernetes
# 1.30. It is a cluster-wide object, so turn it off if your permissions cover only a namespace.
scalePolicy:
  enabled: true

# More settings of the nodes. deploy/durahub.toml explains all settings. Settings that the chart sets itself, such as
# data_dir, are not allowed here. In this chart, the default of limits.proxy_grace is 30s, the time that Kubernetes gives
# a stopping worker. Set it to 0s if no gRPC proxy is between the workers and the nodes.
# The chart installs only after two choices. Set auth.mode: token, jwt, certificate, or none for an open server. And protect
# the peer port with peerTls or certificates.provider, or else set trust_peer_network to true.
config:
  task_hubs: [default]
  log_format: json

# When a pod stops, running work has this many seconds to finish (limits.drain_timeout). The chart adds more time before
# Kubernetes kills the pod.
drainSeconds: 20
# A stopping pod first continues to work for this many seconds. In this time, Kubernetes stops sending new calls to the
# pod. This setting needs Kubernetes 1.30.
preStopSeconds: 5

certificates:
  # Creates the certificates for tls and peerTls, unless they have an existingSecret: none, helm or cert-manager. Do not
  # use helm with Argo CD or `helm template`, because each run would create a new CA.
  provider: none
  # The issuer of cert-manager. It must write ca.crt into the secrets, as a CA issuer does.
  issuerRef: {name: "", kind: Issuer, group: cert-manager.io}
  # More DNS names in the certificate for clients. It always contains the names of the service, and localhost.
  extraNames: []
  # Validity of the certificates. Only cert-manager renews them automatically. See docs/kubernetes.md#secrets.
  days: 365
tls:
  # Secret with the certificate that the nodes present to clients (tls.crt, tls.key). Set it to turn on TLS at the gRPC
  # port and the HTTP port.
  existingSecret: ""
  # Set it to true to accept client certificates. Then also add ca.crt to the secret in tls.existingSecret. This file
  # contains the certificate of the authority that signs the client certificates.
  clientCA: false
peerTls:
  # Secret with the certificate of the nodes (tls.crt, tls.key, ca.crt). Set it to turn on mutual TLS between the nodes.
  # The certificate must contain two names: *.NAME-peers.NAMESPACE.svc.DOMAIN and NAME-peers.NAMESPACE.svc.DOMAIN. A
  # node may join the cluster only if its certificate contains the second name. Set config.peer_tls.name to require
  # another name instead. If config.peer_tls.name is "", a node needs only a certificate that the CA has signed for the
  # node's own address.
  existingSecret: ""
auth:
  # Secrets with the files for authentication. The nodes use these files only if config.auth.mode is set.
  tokens: {secret: "", key: tokens.toml}
  grants: {secret: "", key: grants.toml}
  jwks: {secret: "", key: jwks.json}
  jwksCA: {secret: "", key: ca.crt}
# Secret with the secret key of an encrypted backup, for config.backup.restore_from. You can delete it after the restore.
backupKey: {secret: "", key: key.txt}
# Credentials for `helm test`, for scaleInGuard, for hubFiles, and for commands that you run with `kubectl exec`.
client:
  # Secret with a token that has the grant admin@*. The pods need the token if config.auth.mode is set.
  token: {secret: "", key: token}
  # Secret with a CA certificate. The commands and Prometheus use it to check the certificate in
  # tls.existingSecret.
  ca: {secret: "", key: ca.crt}

service:
  type: ClusterIP
  annotations: {}
  grpcPort: 8080
  httpPort: 8082
  # Implementation of the load balancer. If it is empty, Kubernetes uses the default of the cluster.
  loadBalancerClass: ""
  # Networks that may connect to the load balancer, such as 10.0.0.0/8. If the list is empty, all may connect.
  loadBalancerSourceRanges: []
  # Cluster or Local. With Local, the nodes see the addresses of the clients (limits.connections_per_address).
  externalTrafficPolicy: ""

ingress:
  enabled: false
  className: ""
  # Adds the annotations that the two nginx controllers need for gRPC, large turns and long waits.
  nginxAnnotations: true
  # More annotations. They win over those of the chart. See docs/proxies.md#ingress.
  annotations: {}
  hosts: []
  # Secret with the certificate for the hosts of the ingress. If it is empty, the ingress has no TLS.
  tlsSecret: ""

grpcRoute:
  # Creates a GRPCRoute. If tls.existingSecret is set, you must also create a BackendTLSPolicy for the gateway.
  enabled: false
  annotations: {}
  hostnames: []
  # The gateways that use this route. Each entry needs a name. The fields namespace and sectionName are optional.
  parentRefs: []
  # Creates a BackendTrafficPolicy, without which Envoy Gateway ends each call after 15 seconds: always, never, or auto
  # (if Envoy Gateway is installed). See docs/proxies.md#grpcroute.
  envoyPolicy: auto

persistence:
  # Stores the data of each node in a volume. With false, the data is lost when the pod stops. Only a single node may
  # use false.
  enabled: true
  # To change size, storageClass, labels or annotations later, see docs/kubernetes.md#larger-volumes.
  size: 10Gi
  # Storage class of the volumes. If it is empty, Kubernetes uses the default storage class of the cluster. The name
  # may contain template expressions, to match a class in extraObjects.
  storageClass: ""
  # Labels and annotations of the volume claims, for example for a backup tool.
  labels: {}
  annotations: {}
  # Retain keeps the volumes of the nodes, Delete deletes them. whenDeleted applies when you delete the release.
  # whenScaled applies when you lower the number of replicas.
  whenDeleted: Retain
  whenScaled: Retain

podDisruptionBudget:
  enabled: true

# Runs the nodes on different machines: always (hard), if possible (soft), or not (none).
antiAffinity: soft
# Spreads the nodes evenly over the zones of the Kubernetes cluster.
zoneSpread:
  enabled: true
  # With DoNotSchedule, a pod waits if its start would make the distribution over the zones uneven. With ScheduleAnyway,
  # the pod starts nevertheless.
  whenUnsatisfiable: ScheduleAnyway
nodeSelector: {}
tolerations: []
# Affinity of the pods. If it is set, the chart ignores antiAffinity.
affinity: {}
priorityClassName: ""

resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}

# User id of the process, and group id of its volume. On OpenShift, set both to null: the platform then chooses the ids.
runAsUser: 65532
fsGroup: 65532

# More annotations and labels of all pods: the nodes, the jobs and the pod of `helm test`.
podAnnotations: {}
podLabels: {}
extraEnv: []
# More volumes of the pods, and their mounts in the container of Durahub.
extraVolumes: []
extraVolumeMounts: []
# Containers that run before Durahub starts, and containers that run beside it.
initContainers: []
sidecars: []
# More objects of the release. Each entry is an object or a text, and may contain template expressions.
extraObjects: []

# Times and thresholds of the probes. The chart sets their paths and ports.
startupProbe: {periodSeconds: 2, failureThreshold: 60}
livenessProbe: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
readinessProbe: {periodSeconds: 2, timeoutSeconds: 3, failureThreshold: 2}
# RollingUpdate restarts one pod at a time. Set rollingUpdate.partition to update only the pods from this number on.
# With OnDelete, a pod changes only when you delete it.
updateStrategy: {type: RollingUpdate}
# A pod counts as available after it has been ready for this many seconds.
minReadySeconds: 0

serviceAccount:
  create: true
  # Name of the service account. If the name is empty and `create` is true, the service account has the same name as the
  # other objects of the release. If the name is empty and `create` is false, the pods use the service account
  # `default`.
  name: ""
  annotations: {}

networkPolicy:
  enabled: false
  # Pods that may connect to the gRPC port: workers, clients and your ingress controller. The value is a list of
  # NetworkPolicyPeer objects. If the list is empty, all pods may connect.
  clients: []
  # Pods that may connect to the HTTP port, for example Prometheus. If the list is empty, all pods may connect.
  # Without authentication, these pods could change instances through the dashboard and the REST API. So the chart then
  # turns both off if `clients` is set, unless you set config.http.dashboard.
  monitoring: []

# serviceMonitor and prometheusRule need the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  # Secret with a token that has the grant reader@*. Prometheus needs no token if config.auth.open_metrics is true.
  token: {secret: "", key: token}
prometheusRule:
  enabled: false
  labels: {}
# Creates a config map with the dashboard for Grafana. Configure Grafana to load dashboards from config maps with the
# label grafana_dashboard.
dashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}
