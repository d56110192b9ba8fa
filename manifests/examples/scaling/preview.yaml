# Previews a scale-down without moving anything. The plan appears in the status:
#
#   kubectl apply -f manifests/examples/scaling/preview.yaml
#   kubectl get rebalances.strandline.io without-3-and-4 --output wide
#
# `mode: Run` executes the plan. The brokers keep running until you lower the Cluster's `replicas`.
apiVersion: strandline.io/v1alpha1
kind: Rebalance
metadata:
  name: without-3-and-4
spec:
  clusterRef:
    name: growing
  mode: DryRun
  leavingBrokers: [3, 4]
