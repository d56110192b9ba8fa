{{- $name := include "strandline.name" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  {{- include "strandline.syncWave" -2 | nindent 2 }}
automountServiceAccountToken: false
---
{{- if .Values.watchNamespace }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Values.watchNamespace }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  {{- include "strandline.syncWave" -2 | nindent 2 }}
rules:
{{ include "strandline.namespaceRules" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Values.watchNamespace }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  {{- include "strandline.syncWave" -2 | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ .Release.Namespace }}
---
{{- end }}
{{- if .Values.watchNamespace }}
{{- range .Values.userNamespaces }}
# Permissions for Users in application namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-users
  namespace: {{ . }}
  labels: {{- include "strandline.labels" $ | nindent 4 }}
  {{- include "strandline.syncWave" -2 | nindent 2 }}
rules:
{{ include "strandline.userRules" $ }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-users
  namespace: {{ . }}
  labels: {{- include "strandline.labels" $ | nindent 4 }}
  {{- include "strandline.syncWave" -2 | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-users
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ $.Release.Namespace }}
---
{{- end }}
{{- end }}
# Cluster-scoped permissions. Nodes provide rack labels and the addresses of node ports.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}{{ if .Values.watchNamespace }}-{{ .Release.Namespace }}{{ end }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  {{- include "strandline.syncWave" -2 | nindent 2 }}
rules:
- apiGroups: [""]
  resources: [nodes]
  verbs: [get]
- apiGroups: [storage.k8s.io]
  resources: [storageclasses]
  verbs: [get]
{{- if and .Values.watchNamespace .Values.watchTenants }}
{{- /* A Role would be deleted with a tenant's namespace, before the operator has revoked its Users and removed its finalizers. */}}
- apiGroups: [""]
  resources: [namespaces]
  verbs: [list, watch]
- apiGroups: [strandline.io]
  resources: [topics]
  verbs: [get, list, watch, patch]
- apiGroups: [strandline.io]
  resources: [users]
  verbs: [list, watch]
- apiGroups: [strandline.io]
  resources: [topics/status, users/status]
  verbs: [get, patch]
- apiGroups: [""]
  resources: [events]
  verbs: [create]
{{- end }}
{{- if not .Values.watchNamespace }}
- apiGroups: [""]
  resources: [namespaces]
  verbs: [list, watch]
{{ include "strandline.namespaceRules" . }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}{{ if .Values.watchNamespace }}-{{ .Release.Namespace }}{{ end }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  {{- include "strandline.syncWave" -2 | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}{{ if .Values.watchNamespace }}-{{ .Release.Namespace }}{{ end }}
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ .Release.Namespace }}
---
# Permissions for the operator's leader election Lease, and to notice an uninstall.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-lock
  namespace: {{ .Release.Namespace }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  {{- include "strandline.syncWave" -2 | nindent 2 }}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [strandline-operator]
  verbs: [get, patch]
- apiGroups: [apps]
  resources: [deployments]
  resourceNames: [{{ $name }}]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-lock
  namespace: {{ .Release.Namespace }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  {{- include "strandline.syncWave" -2 | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-lock
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ .Release.Namespace }}
