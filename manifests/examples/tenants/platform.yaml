# What the platform team applies: the namespaces, one Cluster with two tenants, and each team's permissions.
apiVersion: v1
kind: Namespace
metadata:
  name: kafka
---
apiVersion: v1
kind: Namespace
metadata:
  name: shop
---
apiVersion: v1
kind: Namespace
metadata:
  name: billing
  labels:
    example.com/kafka: events
---
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata:
  name: events
  namespace: kafka
spec:
  replicas: 1
  storage:
    size: 1Gi
  listeners:
    - name: PODS
      port: 9095
      tls: {secretName: events-tls, issuer: Operator}
      authentication: {type: oauth}
    - name: PASSWORDS
      port: 9096
      tls: {secretName: events-tls, issuer: Operator}
      authentication: {type: scram-sha-512}
  authorization:
    type: simple
  tenants:
    - namespace: shop
      limits: {topics: 10, partitions: 50, retentionMs: 604800000, producerByteRate: 10485760}
      allowCompactOnly: true  # Kafka Streams keeps its state in compacted topics, which retention does not limit
    - namespaceSelector:
        matchLabels:
          example.com/kafka: events
      limits: {topics: 5, partitions: 20}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: strandline-tenant
rules:
  - apiGroups: [strandline.io]
    resources: [topics, users]
    verbs: [get, list, watch, create, update, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: strandline-tenant
  namespace: shop
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: strandline-tenant}
subjects:
  - {apiGroup: rbac.authorization.k8s.io, kind: Group, name: team-shop}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: strandline-tenant
  namespace: billing
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: strandline-tenant}
subjects:
  - {apiGroup: rbac.authorization.k8s.io, kind: Group, name: team-billing}
