# The User of Kafka Connect and the topics in which the workers keep their state. See docs/guides/connect.md.
apiVersion: strandline.io/v1alpha1
kind: User
metadata:
  name: connect
spec:
  clusterRef: {name: demo}
  authentication: {type: scram-sha-512}
  authorization:
    type: simple
    acls:
      - resource: {type: group, name: connect}
        operations: [Read]
      # A worker tries to create these topics at every start, and then checks that they are compacted.
      - resource: {type: topic, name: connect-configs}
        operations: [Create, DescribeConfigs, Read, Write]
      - resource: {type: topic, name: connect-offsets}
        operations: [Create, DescribeConfigs, Read, Write]
      - resource: {type: topic, name: connect-status}
        operations: [Create, DescribeConfigs, Read, Write]
      # The topic.prefix of the Debezium connector
      - resource: {type: topic, name: shop., patternType: prefix}
        operations: [Write]
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: connect-configs
spec:
  clusterRef: {name: demo}
  partitions: 1 # Connect requires exactly one
  replicas: 3
  config: {cleanup.policy: compact, min.insync.replicas: 2, segment.bytes: 64MiB}
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: connect-offsets
spec:
  clusterRef: {name: demo}
  partitions: 5
  replicas: 3
  config: {cleanup.policy: compact, min.insync.replicas: 2, segment.bytes: 64MiB}
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: connect-status
spec:
  clusterRef: {name: demo}
  partitions: 5
  replicas: 3
  config: {cleanup.policy: compact, min.insync.replicas: 2, segment.bytes: 64MiB}
