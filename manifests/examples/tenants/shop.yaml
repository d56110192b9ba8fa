# What the team shop applies in its own namespace.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: shop.orders
  namespace: shop
spec:
  clusterRef: {name: events, namespace: kafka}
  # sharedWith: [billing]
---
# Pods of the ServiceAccount app authenticate with their token, and need no Secret.
apiVersion: strandline.io/v1alpha1
kind: User
metadata:
  name: app
  namespace: shop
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
  namespace: shop
spec:
  clusterRef: {name: events, namespace: kafka}
  username: shop.tools
  authentication: {type: scram-sha-512}
  access: Tenant
