# A cluster for production data. It needs the Secret bucket-credentials with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata:
  name: production
  namespace: kafka
spec:
  image: registry.example/strandline:0.8.0 # CHANGE; a commit that changes it restarts the brokers one at a time
  replicas: 3
  podSpread: Required
  rack:
    topologyKey: topology.kubernetes.io/zone # CHANGE to kubernetes.io/hostname if you have fewer than three zones
    followerReads: true # a consumer that sets client.rack reads within its zone
  pod:
    resources: # CHANGE to fit your load
      requests: {cpu: "1", memory: 4Gi}
      limits: {memory: 4Gi} # includes the page cache; a CPU limit would add latency
    # A broker stays pending rather than share a zone or a node. Read docs/guides/pods.md before you add these rules to a
    # running Cluster, or run more than three brokers.
    topologySpreadConstraints: # CHANGE: remove it if you have fewer than three zones
      - topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: DoNotSchedule
        maxSkew: 1
        minDomains: 3
        nodeTaintsPolicy: Honor
    affinity:
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                app.kubernetes.io/component: broker
                strandline.io/cluster: production # CHANGE if you rename the Cluster
  storage:
    size: 100Gi
    # className: fast # CHANGE before the first apply, because it cannot be added later; EKS has no default class
  authorization: # the User admin replaces the generated administrator
    type: simple
    superUsers: [admin]
  kafkaAdmin: CreatedByKafka # Kafka clients cannot change the Topics that you keep in Git
  tenants:
    - namespace: shop # one entry for each namespace with applications; also list it under networkPolicy
      limits: {topics: 100, partitions: 1000}
  networkPolicy:
    clients:
      - namespaceSelector:
          matchExpressions:
            - {key: kubernetes.io/metadata.name, operator: In, values: [kafka, shop]}
    monitoring:
      - namespaceSelector:
          matchLabels: {kubernetes.io/metadata.name: monitoring} # CHANGE to the namespace of Prometheus
  # If the namespace is lost, this manifest restores the cluster from the bucket.
  tiering: # CHANGE the bucket and the region; outside AWS, also set endpointUrl
    bucket: example-records
    region: us-east-1
    credentialsSecret: {name: bucket-credentials}
  brokerConfig:
    default_replication_factor: 3 # the default too; setting it also rejects a scale-down below three brokers
    tiering_restore_point_interval_ms: 300000 # twice as often as by default; if tails stop, a restore loses later records
