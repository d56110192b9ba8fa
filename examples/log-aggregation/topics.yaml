apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: logs
spec:
  clusterRef:
    name: demo
  partitions: 3
  replicas: 3
  config:
    # Retention is by size, because lines keep their original timestamps and those of this example are old.
    retention.ms: "-1"
    retention.bytes: 1GiB
