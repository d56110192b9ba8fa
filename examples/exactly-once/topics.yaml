# Each transfer is one record. It is booked as two records in one transaction.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: transfers
spec:
  clusterRef:
    name: demo
  partitions: 1
  replicas: 3
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: bookings
spec:
  clusterRef:
    name: demo
  partitions: 3
  replicas: 3
