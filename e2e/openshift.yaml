# What makes a Kubernetes cluster behave like OpenShift for test_openshift.py, in the namespaces of the install guide.
# The policies do what the security context constraint restricted-v2 does with user and group ids.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  name: e2e-assign-ids
spec:
  matchConstraints:
    namespaceSelector:
      matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: [strandline-system, shop]}]
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  reinvocationPolicy: Never
  mutations:
    - patchType: ApplyConfiguration
      applyConfiguration:
        expression: >-
          Object{spec: Object.spec{securityContext: Object.spec.securityContext{
            runAsUser: object.spec.?securityContext.?runAsUser.orValue(1000680000),
            runAsGroup: object.spec.?securityContext.?runAsGroup.orValue(0),
            fsGroup: object.spec.?securityContext.?fsGroup.orValue(1000680000)
          }}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: e2e-assign-ids
spec:
  policyName: e2e-assign-ids
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: e2e-reject-ids
spec:
  matchConstraints:
    namespaceSelector:
      matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: [strandline-system, shop]}]
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  validations:
    - expression: >-
        object.spec.securityContext.runAsUser == 1000680000 && object.spec.securityContext.fsGroup == 1000680000 &&
        object.spec.securityContext.runAsGroup == 0 &&
        (object.spec.containers + object.spec.?initContainers.orValue([])).all(container,
          container.?securityContext.?runAsUser.orValue(1000680000) == 1000680000)
      message: ids must be in the range of the namespace
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: e2e-reject-ids
spec:
  policyName: e2e-reject-ids
  validationActions: [Deny]
---
# kubectl resolves `clusters` and `users` to these kinds, because their group sorts before strandline.io.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusters.other.example.org
spec:
  group: other.example.org
  scope: Namespaced
  names: {kind: Cluster, plural: clusters}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: users.other.example.org
spec:
  group: other.example.org
  scope: Cluster
  names: {kind: User, plural: users}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
