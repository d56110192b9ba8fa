# The operator and its CRDs, from the chart in Strandline's Git repository. Unlike Helm, Argo CD also upgrades the CRDs.
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata:
  name: strandline
  namespace: argocd
  finalizers: [resources-finalizer.argocd.argoproj.io] # deleting this Application uninstalls the operator; the CRDs stay
spec:
  project: default
  source:
    repoURL: https://git.example/platform/strandline.git # CHANGE to your clone of Strandline
    targetRevision: main # CHANGE to the commit from which you built the image
    path: charts/strandline
    helm:
      valuesObject: # CHANGE the image, and add the values that your platform needs
        image: {repository: registry.example/strandline, tag: "0.8.0"}
  destination:
    server: https://kubernetes.default.svc
    namespace: strandline-system
  syncPolicy:
    automated: {prune: true, selfHeal: true}
    syncOptions: [CreateNamespace=true, ServerSideApply=true]
