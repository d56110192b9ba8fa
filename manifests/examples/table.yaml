# A topic that is written to the Iceberg table shop.orders. First store the catalog's properties, such as uri, warehouse
# and the credentials: kubectl create secret generic lake --from-file=catalog.properties
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata:
  name: sales
spec:
  replicas: 3
  listeners:
    - name: USERS
      port: 9092
      authentication:
        type: scram-sha-512
  authorization:
    type: simple
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: sales-orders
spec:
  clusterRef:
    name: sales
  topicName: orders
  partitions: 3
---
apiVersion: strandline.io/v1alpha1
kind: Table
metadata:
  name: orders
spec:
  clusterRef:
    name: sales
  topic: orders
  source:
    secretName: orders-reader # the operator creates it for the User below
  catalog:
    secretName: lake
  table: shop.orders
  values:
    format: json
    columns:
      - {name: id, type: long}
      - {name: total, type: double}
  commitInterval: 10m
---
apiVersion: strandline.io/v1alpha1
kind: User
metadata:
  name: orders-reader
spec:
  clusterRef:
    name: sales
  authentication:
    type: scram-sha-512
  authorization:
    type: simple
    acls:
      - resource: {type: topic, name: orders}
        operations: [Read, Describe, DescribeConfigs]
      - resource: {type: group, name: shop.orders.table} # shows the table's lag among those of consumers
        operations: [Read, Describe]
