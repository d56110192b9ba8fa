# One partition is enough for any number of workers.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: emails
spec:
  clusterRef:
    name: demo
  partitions: 1
  replicas: 3
---
# The jobs that the workers gave up on, with the reason in a header.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: emails-failed
spec:
  clusterRef:
    name: demo
  partitions: 1
  replicas: 3
