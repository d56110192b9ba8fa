# Five brokers on three nodes. A broker serves requests on one core, so a large node can run several brokers.
#
#   kubectl apply -f manifests/examples/scaling/cluster.yaml
#   kubectl scale clusters.strandline.io growing --replicas=3         # empties brokers 3 and 4, then removes them
#   kubectl describe clusters.strandline.io growing                   # shows progress and what it is waiting for
#
# Replicas of a partition are placed on different nodes where possible.
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata:
  name: growing
spec:
  replicas: 5 # omit if an autoscaler manages it
  podSpread: Preferred # with Required, a pod stays pending rather than making the nodes uneven
  rebalance: Automatic # with Manual, existing partitions move to new brokers only through a Rebalance
  storage:
    size: 10Gi
  config:
    min.insync.replicas: "2"
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: payments
spec:
  clusterRef:
    name: growing
  partitions: 12
  replicas: 3
