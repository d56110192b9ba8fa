# A single broker for experiments. Records are not replicated.
#
#   kubectl apply -f manifests/examples/minimal.yaml
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata:
  name: minimal
spec:
  replicas: 1
  storage:
    size: 1Gi
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: first
spec:
  clusterRef:
    name: minimal
