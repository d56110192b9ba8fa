# External clients connect through node ports. Each broker has its own Service, and advertises its node's address
# (ExternalIP, or else InternalIP) with the port that Kubernetes assigned:
#
#   kubectl apply -f manifests/examples/external-access.yaml
#   kubectl get clusters.strandline.io outside -o jsonpath='{.status.listeners[?(@.name=="OUTSIDE")].bootstrap}'
#
# If clients cannot reach the node addresses, set advertisedHost: broker-%d.example.org (%d is the broker id). Type
# LoadBalancer gives each broker its own address instead.
#
# These listeners have no authentication, so any client that reaches them can read, write, create and delete topics. Add
# `authentication`, or restrict access with a firewall or with spec.networkPolicy if your network enforces it.
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata:
  name: outside
spec:
  replicas: 3
  listeners:
    - name: PLAIN # for clients inside the Kubernetes cluster
      port: 9092
    - name: OUTSIDE
      port: 9094
      type: NodePort
      # A kubernetes.io/tls Secret whose certificate covers the advertised hosts. Without it, traffic is unencrypted.
      # tls:
      #   secretName: outside-tls
---
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata:
  name: visits
spec:
  clusterRef:
    name: outside
  partitions: 3
  replicas: 3
