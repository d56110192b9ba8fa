# A work queue: the jobs, the dead letters of failed jobs, and the workers' login with the configs of their share group.
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: emails
  namespace: shop
spec:
  clusterRef: {name: production, namespace: kafka}
  topicName: shop.emails
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: failed-emails
  namespace: shop
spec:
  clusterRef: {name: production, namespace: kafka}
  topicName: shop.dlq.mailers
  config:
    errors.deadletterqueue.group.enable: "true"
    retention.ms: 30d
---
apiVersion: strandline.io/v1alpha1
kind: User
metadata:
  name: mailer
  namespace: shop
spec:
  clusterRef: {name: production, namespace: kafka}
  username: shop.mailer
  authentication: {type: scram-sha-512}
  access: Tenant
  groups:
    - name: shop.mailers
      config:
        share.auto.offset.reset: earliest
        share.isolation.level: read_committed
        errors.deadletterqueue.topic.name: shop.dlq.mailers
        errors.deadletterqueue.copy.record.enable: "true"
