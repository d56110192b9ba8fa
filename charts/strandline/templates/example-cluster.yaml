{{- if (.Values.exampleCluster).enabled }}
apiVersion: strandline.io/v1alpha1
kind: Cluster
metadata:
  name: {{ .Values.exampleCluster.name }}
  namespace: {{ .Values.watchNamespace | default .Release.Namespace }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec: {{- toYaml .Values.exampleCluster.spec | nindent 2 }}
{{- end }}
