# The operator writes the administrator's client settings to the Secret admin.
apiVersion: strandline.io/v1alpha1
kind: User
metadata:
  name: admin
  namespace: kafka
spec:
  clusterRef: {name: production}
  authentication: {type: scram-sha-512}
