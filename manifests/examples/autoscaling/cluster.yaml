# A Cluster whose size follows its load. Apply it with one of the two autoscalers, not with both:
#
#   kubectl apply -f manifests/examples/autoscaling/cluster.yaml -f manifests/examples/autoscaling/hpa.yaml
#
# The Cluster omits `replicas`, so that applying it again does not undo the autoscaler's change.
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata:
  name: elastic
spec:
  rebalance: Continuous # an autoscaler sees only the average load, so the operator must keep the load even
  storage:
    size: 10Gi
  config:
    min.insync.replicas: "2"
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: impressions
spec:
  clusterRef:
    name: elastic
  partitions: 24 # several for each broker at the largest size
  replicas: 3
