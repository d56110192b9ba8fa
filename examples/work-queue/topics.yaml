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
# The brokers write a dead letter here for each job that is rejected or fails too often.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: dlq.emails
spec:
  clusterRef:
    name: demo
  partitions: 1
  replicas: 3
  config:
    errors.deadletterqueue.group.enable: "true"
