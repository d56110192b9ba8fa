apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: latencies
spec:
  clusterRef:
    name: demo
  partitions: 3
  replicas: 3
  config:
    retention.ms: 7d
---
# Alarms are rare, and may still be needed months later.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: latency-alarms
spec:
  clusterRef:
    name: demo
  replicas: 3
  config:
    retention.ms: 365d
