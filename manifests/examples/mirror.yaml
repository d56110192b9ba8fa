# A cluster that copies the topics and groups that begin with `shop.` from another one. First store the source's client
# settings, including bootstrap.servers: kubectl create secret generic old-kafka --from-file=client.properties
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata:
  name: standby
spec:
  replicas: 1
  listeners:
    - name: USERS
      port: 9092
      authentication:
        type: scram-sha-512
  authorization:
    type: simple
---
apiVersion: strandline.io/v1alpha1
kind: Mirror
metadata:
  name: shop
spec:
  clusterRef:
    name: standby
  source:
    secretName: old-kafka
  target:
    secretName: copier # the operator creates it for the User below
  topics:
    - prefix: shop.
  groups:
    - prefix: shop.
  # At the cut-over, after the source's producers have stopped:
  # promote:
  #   - prefix: shop.
---
apiVersion: strandline.io/v1alpha1
kind: User
metadata:
  name: copier
spec:
  clusterRef:
    name: standby
  authentication:
    type: scram-sha-512
  authorization:
    type: simple
    acls:
      - resource: {type: topic, name: shop., patternType: prefix}
        operations: [Create, Describe, Read, Write, Delete, Alter, DescribeConfigs, AlterConfigs]
      - resource: {type: group, name: shop., patternType: prefix} # includes the checkpoints, such as shop.orders.mirror
        operations: [Read, Describe]
      - resource: {type: group, name: cut-over, patternType: prefix}
        operations: [Read, Describe]
