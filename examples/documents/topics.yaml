# Compaction keeps the latest text of every document, so that a new stage can start with all of them.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: documents
spec:
  clusterRef:
    name: demo
  partitions: 3
  replicas: 3
  config:
    cleanup.policy: compact
---
# Records between two stages need only a short retention.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: document-sections
spec:
  clusterRef:
    name: demo
  partitions: 3
  replicas: 3
  config:
    retention.ms: 1d
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: document-vectors
spec:
  clusterRef:
    name: demo
  partitions: 3
  replicas: 3
  config:
    retention.ms: 1d
