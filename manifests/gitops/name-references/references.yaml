nameReference:
  - kind: Cluster
    group: strandline.io
    fieldSpecs:
      - {group: strandline.io, kind: Topic, path: spec/clusterRef/name}
      - {group: strandline.io, kind: User, path: spec/clusterRef/name}
      - {group: strandline.io, kind: Rebalance, path: spec/clusterRef/name}
      - {group: strandline.io, kind: Mirror, path: spec/clusterRef/name}
      - {group: strandline.io, kind: Table, path: spec/clusterRef/name}
  - kind: Secret
    version: v1
    fieldSpecs:
      - {group: strandline.io, kind: User, path: spec/authentication/password/valueFrom/secretKeyRef/name}
      - {group: strandline.io, kind: Mirror, path: spec/source/secretName}
      - {group: strandline.io, kind: Mirror, path: spec/target/secretName}
      - {group: strandline.io, kind: Table, path: spec/source/secretName}
      - {group: strandline.io, kind: Table, path: spec/catalog/secretName}
      - {group: strandline.io, kind: Table, path: spec/values/schemaRegistry/secretName}
      - {group: strandline.io, kind: Cluster, path: spec/listeners/tls/secretName}
      - {group: strandline.io, kind: Cluster, path: spec/certificateAuthority/secretName}
      - {group: strandline.io, kind: Cluster, path: spec/listeners/authentication/clientCa/secretName}
      - {group: strandline.io, kind: Cluster, path: spec/listeners/authentication/caBundle/secretName}
      - {group: strandline.io, kind: Cluster, path: spec/tiering/credentialsSecret/name}
      - {group: strandline.io, kind: Cluster, path: spec/tiering/caBundle/secretName}
      - {group: strandline.io, kind: Cluster, path: spec/bootstrap/source/credentialsSecret/name}
      - {group: strandline.io, kind: Cluster, path: spec/bootstrap/source/caBundle/secretName}
      - {group: strandline.io, kind: Cluster, path: spec/pod/imagePullSecrets/name}
      - {group: strandline.io, kind: Cluster, path: spec/pod/volumes/secret/secretName}
      - {group: strandline.io, kind: Cluster, path: spec/pod/env/valueFrom/secretKeyRef/name}
      - {group: strandline.io, kind: Cluster, path: spec/pod/sidecars/env/valueFrom/secretKeyRef/name}
      - {group: strandline.io, kind: Cluster, path: spec/pod/initContainers/env/valueFrom/secretKeyRef/name}
      - {group: strandline.io, kind: Cluster, path: spec/pod/sidecars/envFrom/secretRef/name}
      - {group: strandline.io, kind: Cluster, path: spec/pod/initContainers/envFrom/secretRef/name}
  - kind: ConfigMap
    version: v1
    fieldSpecs:
      - {group: strandline.io, kind: Cluster, path: spec/listeners/authentication/caBundle/configMapName}
      - {group: strandline.io, kind: Cluster, path: spec/tiering/caBundle/configMapName}
      - {group: strandline.io, kind: Cluster, path: spec/bootstrap/source/caBundle/configMapName}
      - {group: strandline.io, kind: Cluster, path: spec/pod/volumes/configMap/name}
      - {group: strandline.io, kind: Cluster, path: spec/pod/env/valueFrom/configMapKeyRef/name}
      - {group: strandline.io, kind: Cluster, path: spec/pod/sidecars/env/valueFrom/configMapKeyRef/name}
      - {group: strandline.io, kind: Cluster, path: spec/pod/initContainers/env/valueFrom/configMapKeyRef/name}
      - {group: strandline.io, kind: Cluster, path: spec/pod/sidecars/envFrom/configMapRef/name}
      - {group: strandline.io, kind: Cluster, path: spec/pod/initContainers/envFrom/configMapRef/name}
  - kind: ServiceAccount
    version: v1
    fieldSpecs:
      - {group: strandline.io, kind: Cluster, path: spec/serviceAccount/name}
      - {group: strandline.io, kind: User, path: spec/serviceAccountName}
