{{- /* For a single member a budget would only block every drain. */}}
{{- if gt (int .Values.members) 1 }}
{{- $labels := include "ringbolt.labels" (list . "member") }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace }}
  labels: {{ include "ringbolt.allLabels" (list . "member" dict) }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
{{- end }}
