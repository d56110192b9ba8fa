# The image runs both the operator and the brokers. An empty tag means the chart's appVersion. `digest` (sha256:...) pins it.
image:
  repository: ghcr.io/strandline/strandline
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
# Names of Secrets in the namespace of each Cluster, and of the operator.
imagePullSecrets: []

# The only namespace whose Clusters are served; empty means all. With a namespace the operator has rights in that one alone
# (and may read Nodes, for racks and node ports).
watchNamespace: ""
# With a watchNamespace: other namespaces whose Users its Clusters may take (spec.allowedNamespaces). The operator has rights on
# Users and Secrets there.
userNamespaces: []

# DNS domain of Services in this Kubernetes cluster.
clusterDomain: cluster.local

operator:
  # One operator is active. The second stands by and takes over within 10 s if the first one or its node fails.
  replicas: 2
  logLevel: INFO
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
    limits:
      memory: 512Mi
  nodeSelector: {}
  # Kubernetes replaces an operator on a lost node after 30 s instead of its default of 5 minutes.
  tolerations:
    - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
  # Unless you set a podAntiAffinity, operators prefer different nodes and zones.
  affinity: {}
  podAnnotations: {}

brokers:
  # Resources of every broker's container.
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
  # A NetworkPolicy for each Cluster: only brokers reach the port between brokers, the others as its spec.networkPolicy says.
  networkPolicy: true
  # Whether clients may log in by a password (authentication scram-sha-512). The operator then may read and change Secrets,
  # and does so with its own. It also reads a listener's CA certificate for Users. Without this value it can only create Secrets.
  passwords: true
  # Labels of nodes that Clusters may take racks from (spec.rack.topologyKey); `*` at the end stands for anything. Their values
  # are shown to people who may not read nodes.
  rackKeys: [topology.kubernetes.io/*, kubernetes.io/hostname]
  # So many Clusters restart brokers at the same time when these values change, or when they follow the operator's version.
  clustersAtOnce: 1
  # Give each new volume to the brokers' user by an init container that runs as root: only for storage that ignores fsGroup,
  # such as hostPath volumes.
  volumePermissions: false
  # What a Cluster's spec.pod may request beyond the restricted Pod Security Standard. Each value lets every user who can edit
  # a Cluster take over a node, or brings that closer. Unset means no.
  podTemplate:
    allowHostPath: false
    # Also privilege escalation, host ports, unconfined profiles, SELinux types, unsafe sysctls and mount propagation.
    allowPrivileged: false
    # User or group 0, and runAsNonRoot: false.
    allowRoot: false
    # Capabilities that sidecars and init containers may add, such as [NET_BIND_SERVICE].
    allowedCapabilities: []

monitoring:
  # A ConfigMap with a dashboard, which Grafana's sidecar finds by its label `grafana_dashboard`.
  dashboard: true
  # Let the Prometheus Operator scrape operators and brokers, and alert as docs/operations.md describes. Both need its CRDs.
  podMonitor: false
  alerts: false
  # More labels for these two, by which your Prometheus selects them, such as `release: kube-prometheus-stack`.
  labels: {}

# A Cluster to begin with, in the release's namespace.
exampleCluster:
  enabled: false
  name: demo
  spec:
    replicas: 3
    storage:
      size: 20Gi
