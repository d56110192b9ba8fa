# Flux understands Ready, Reconciling, Stalled and observedGeneration, so `wait: true` is sufficient.
#
# A change then completes when every broker runs it, because Reconciling is true during a rolling update. The optional
# `healthCheckExprs` (Flux 2.5 or newer) report a Cluster as healthy as soon as it serves clients. They are needed for
# `spec.suspended`, because Flux would otherwise wait for the Cluster, its Topics and its Tables to become ready.
apiVersion: kustomize.toolkit.fluxcd.io/v1
kind: Kustomization
metadata:
  name: records
  namespace: flux-system
spec:
  interval: 10m
  timeout: 15m
  prune: true # volumes and partitions are exempt; a pruned Topic keeps its records (deletionPolicy: Retain)
  wait: true
  path: ./kafka
  targetNamespace: shop
  sourceRef:
    kind: GitRepository
    name: infrastructure
  healthCheckExprs:
    - apiVersion: strandline.io/v1alpha1
      kind: Cluster
      inProgress: &inProgress >-
        !has(status.conditions) || status.observedGeneration != metadata.generation
        || status.conditions.exists(c, c.type == 'Reconciling' && c.status == 'True')
        && status.conditions.exists(c, c.type == 'Ready' && c.status == 'False')
      failed: &failed >-
        has(status.conditions) && status.conditions.exists(c, c.type == 'Stalled' && c.status == 'True')
      current: &current >-
        has(status.conditions) && status.observedGeneration == metadata.generation
        && status.conditions.exists(c, c.type == 'Ready' && (c.status == 'True' || c.reason == 'Suspended'))
    - apiVersion: strandline.io/v1alpha1
      kind: Topic
      inProgress: *inProgress
      failed: *failed
      current: *current
    - apiVersion: strandline.io/v1alpha1
      kind: Table
      inProgress: *inProgress
      failed: *failed
      current: *current
