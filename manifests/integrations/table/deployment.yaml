# A tenant's own writer of an Iceberg table, for the tenant's namespace. docs/guides/iceberg.md creates the Secret `lake`.
apiVersion: strandline.io/v1alpha1
kind: User
metadata:
  name: orders-reader
spec:
  clusterRef: {name: events, namespace: kafka}
  username: shop.orders-reader
  authentication: {type: scram-sha-512}
  authorization:
    type: simple
    acls:
      - resource: {type: topic, name: shop.orders}
        operations: [Read, Describe, DescribeConfigs]
      - resource: {type: group, name: shop.orders.table} # the table's name, followed by .table
        operations: [Read, Describe]
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: orders-writer
data:
  table.yaml: |
    kind: Table
    metadata: {namespace: shop, name: orders} # the table stores both, and rejects a writer with others
    spec:
      topic: shop.orders
      table: shop.orders
      values: {format: text}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders-writer
spec:
  replicas: 1 # a second writer is safe, but only repeats the work
  selector:
    matchLabels: {app.kubernetes.io/name: orders-writer}
  template:
    metadata:
      labels: {app.kubernetes.io/name: orders-writer}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: writer
          image: registry.example/strandline:0.8.0-iceberg # CHANGE
          args:
            - table
            - run
            - /etc/table/table.yaml
            - --properties=/etc/strandline/source/client.properties
            - --catalog-properties=/etc/strandline/catalog/catalog.properties
          resources:
            requests: {cpu: 100m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: table, mountPath: /etc/table}
            - {name: source, mountPath: /etc/strandline/source}
            - {name: catalog, mountPath: /etc/strandline/catalog}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - {name: table, configMap: {name: orders-writer}}
        - {name: source, secret: {secretName: orders-reader}}
        - {name: catalog, secret: {secretName: lake}}
        - {name: scratch, emptyDir: {}}
