{{- $flowSchema := .Values.flowSchema | default dict }}
{{- if $flowSchema.enabled }}
{{- $name := printf "%s-%s" .Release.Namespace .Release.Name -}}
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata:
  name: {{ $name }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
spec:
  type: Limited
  limited:
    nominalConcurrencyShares: 40 # as many as Kubernetes' own controllers have
    lendablePercent: 50
    limitResponse:
      type: Queue
      queuing: {queues: 64, handSize: 6, queueLengthLimit: 50}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: {{ $name }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
spec:
  priorityLevelConfiguration:
    name: {{ $name }}
  matchingPrecedence: 950 # after Kubernetes' own components, and before a FlowSchema with the default of 1000
  distinguisherMethod:
    type: ByUser
  rules:
    - subjects:
        - kind: ServiceAccount
          serviceAccount:
            namespace: {{ .Release.Namespace | quote }}
            name: {{ include "strandline.name" . }}
        {{- range $flowSchema.brokerAccounts }}
        - kind: ServiceAccount
          serviceAccount:
            namespace: {{ splitList "/" . | first | quote }}
            name: {{ splitList "/" . | last | quote }}
        {{- end }}
      resourceRules:
        - verbs: ["*"]
          apiGroups: ["*"]
          resources: ["*"]
          namespaces: ["*"]
          clusterScope: true
{{- end }}
