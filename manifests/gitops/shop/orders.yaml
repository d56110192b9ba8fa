apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: orders
  namespace: shop
spec:
  clusterRef: {name: production, namespace: kafka}
  topicName: shop.orders
  partitions: 3
  config:
    retention.ms: 30d
---
# The application's login. The operator writes its client settings to the Secret checkout.
apiVersion: strandline.io/v1alpha1
kind: User
metadata:
  name: checkout
  namespace: shop
spec:
  clusterRef: {name: production, namespace: kafka}
  username: shop.checkout
  authentication: {type: scram-sha-512}
  access: Tenant
