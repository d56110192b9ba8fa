# What the team billing applies in its own namespace.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: billing.invoices
  namespace: billing
spec:
  clusterRef: {name: events, namespace: kafka}
---
# Pods of the ServiceAccount app authenticate with their token, and need no Secret.
apiVersion: strandline.io/v1alpha1
kind: User
metadata:
  name: app
  namespace: billing
spec:
  clusterRef: {name: events, namespace: kafka}
  serviceAccountName: app
  access: Tenant
---
# A password for people and tools.
apiVersion: strandline.io/v1alpha1
kind: User
metadata:
  name: tools
  namespace: billing
spec:
  clusterRef: {name: events, namespace: kafka}
  username: billing.tools
  authentication: {type: scram-sha-512}
  access: Tenant
