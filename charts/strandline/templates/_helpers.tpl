{{/* `helm upgrade --reuse-values` leaves out every value that the previous chart did not have. Templates therefore treat an
unset value as its default. The operator does the same with an empty environment variable. */}}

{{- define "strandline.name" -}}
{{ .Release.Name | trunc 50 | trimSuffix "-" }}-operator
{{- end }}

{{- define "strandline.selector" -}}
app.kubernetes.io/name: strandline
app.kubernetes.io/component: operator
strandline.io/release: {{ .Release.Name }}
{{- end }}

{{/* Turns a version into a valid label value. Flux appends `+DIGEST` to the chart's version. */}}
{{- define "strandline.labelValue" -}}
{{ regexReplaceAll "[^A-Za-z0-9._-]" . "_" | trunc 63 | trimAll "._-" | quote }}
{{- end }}

{{- define "strandline.labels" -}}
{{ include "strandline.selector" . }}
app.kubernetes.io/part-of: strandline
app.kubernetes.io/version: {{ include "strandline.labelValue" .Chart.AppVersion }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ include "strandline.labelValue" (printf "%s-%s" .Chart.Name .Chart.Version) }}
{{- end }}

{{- define "strandline.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}
{{- end }}

{{/* An annotation that puts an object into an early sync wave of Argo CD, which deletes the waves in reverse order. If one
Application has the chart and a Cluster, the operator thus outlives the Cluster, and its permissions outlive the operator. Takes
the wave. */}}
{{- define "strandline.syncWave" -}}
annotations:
  argocd.argoproj.io/sync-wave: {{ . | quote }}
{{- end }}

{{/* The Deployment's wave. Argo CD starts a wave only when the earlier ones are healthy, so an operator that may need a
Secret or ConfigMap of the default wave stays in that wave. */}}
{{- define "strandline.operatorWave" -}}
{{- $wave := empty .Values.imagePullSecrets | ternary -1 0 }}
{{- range (.Values.operator | default dict).env }}
{{- if .valueFrom }}{{ $wave = 0 }}{{ end }}
{{- end }}
{{- $wave }}
{{- end }}

{{/* The default affinity of the operator's pods. */}}
{{- define "strandline.affinity" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    {{- range $key, $weight := dict "kubernetes.io/hostname" 100 "topology.kubernetes.io/zone" 50 }}
    - weight: {{ $weight }}
      podAffinityTerm:
        topologyKey: {{ $key }}
        labelSelector:
          matchLabels: {{- include "strandline.selector" $ | nindent 12 }}
    {{- end }}
{{- end }}

{{/* The operator's permissions for Users, in any namespace that has them. */}}
{{- define "strandline.userRules" -}}
- apiGroups: [strandline.io]
  resources: [users]
  verbs: [list, watch]
- apiGroups: [strandline.io]
  resources: [users/status]
  verbs: [get, patch]
- apiGroups: [""] # for the operator's own credential Secrets; other Secrets are checked for existence with a dry run
  resources: [secrets]
  verbs: [create{{ if dig "passwords" true (.Values.brokers | default dict) }}, get, patch{{ end }}]
{{- end }}

{{/* The operator's permissions in the namespaces that it watches. They include the brokers' permissions, because RBAC lets
a subject grant only the permissions that it holds. OpenShift requires `delete` to set the owner of a restored object. */}}
{{- define "strandline.namespaceRules" -}}
- apiGroups: [strandline.io]
  resources: [clusters]
  verbs: [get, list, watch, patch]
{{ include "strandline.userRules" . }}
- apiGroups: [strandline.io]
  resources: [topics, partitionsets, clusterstates, rebalances, accessrules]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [strandline.io]
  resources: [clusters/status, topics/status, rebalances/status, mirrors/status, tables/status]
  verbs: [get, patch]
- apiGroups: [strandline.io]
  resources: [mirrors, tables]
  verbs: [get, list, watch]
- apiGroups: [apps] # for Mirrors and Tables
  resources: [deployments]
  verbs: [get, create, patch, delete]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, create, patch, delete]
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, patch, delete]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
- apiGroups: [""]
  resources: [services]
  verbs: [get, list, create, patch, delete]
- apiGroups: [""]
  resources: [configmaps, serviceaccounts]
  verbs: [get, list, create, patch, delete]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, list, patch, delete]
- apiGroups: [""]
  resources: [events]
  verbs: [create, list]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, create, patch, delete]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, create, patch, delete]
{{- if dig "tlsRoutes" false (.Values.brokers | default dict) }}
- apiGroups: [gateway.networking.k8s.io]
  resources: [tlsroutes]
  verbs: [get, list, create, patch, delete]
{{- end }}
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  verbs: [get, list, create, patch, delete]
{{- end }}
