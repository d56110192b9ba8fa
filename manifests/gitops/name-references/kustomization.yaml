# A kustomize component. It makes namePrefix, nameSuffix and generated names apply to references in Strandline's objects.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configurations:
  - references.yaml
