# The tenant shop, from the folder shop/. Its project allows only Topics and Users in its own namespace, so the team may
# commit to that folder, or to a repository of its own.
apiVersion: argoproj.io/v1alpha1
kind: AppProject
metadata:
  name: shop
  namespace: argocd
  finalizers: [resources-finalizer.argocd.argoproj.io] # the project outlives its Application
spec:
  sourceRepos: [https://git.example/platform/kafka.git] # CHANGE to this repository
  destinations:
    - {server: https://kubernetes.default.svc, namespace: shop}
  namespaceResourceWhitelist:
    - {group: strandline.io, kind: Topic}
    - {group: strandline.io, kind: User}
---
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata:
  name: shop
  namespace: argocd
  # Deleting this Application deletes the Users and the Topics. Each Topic's deletionPolicy decides about its records.
  finalizers: [resources-finalizer.argocd.argoproj.io]
spec:
  project: shop
  source:
    repoURL: https://git.example/platform/kafka.git # CHANGE to this repository
    targetRevision: main
    path: shop
  destination:
    server: https://kubernetes.default.svc
    namespace: shop
  syncPolicy:
    automated: {prune: true, selfHeal: true}
    syncOptions:
      - PruneLast=true # a renamed Topic exists before its predecessor is deleted
    retry: # the first sync fails until the CRDs and the namespace exist
      limit: 20
      refresh: true
      backoff: {duration: 5s, factor: 2, maxDuration: 30s}
