# The Cluster, from the folder production/.
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata:
  name: production
  namespace: argocd
  # Deleting this Application deletes the Cluster. Its volumes and its bucket stay.
  finalizers: [resources-finalizer.argocd.argoproj.io/background]
spec:
  project: default
  source:
    repoURL: https://git.example/platform/kafka.git # CHANGE to this repository
    targetRevision: main
    path: production
  destination:
    server: https://kubernetes.default.svc
    namespace: kafka
  syncPolicy:
    automated: {prune: true, selfHeal: true}
    syncOptions:
      - PrunePropagationPolicy=background # the brokers of a pruned Cluster flush without a restart
    retry: # the first sync fails until the operator's Application has created the CRDs
      limit: 20
      refresh: true
      backoff: {duration: 5s, factor: 2, maxDuration: 30s}
