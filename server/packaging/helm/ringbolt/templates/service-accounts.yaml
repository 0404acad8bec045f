{{- $accounts := dict "member" .Values.serviceAccount }}
{{- if .Values.backup.to }}
{{- $_ := set $accounts "backup" .Values.backup.serviceAccount }}
{{- end }}
{{- range $component, $account := $accounts }}
{{- if ($account).create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "ringbolt.serviceAccount" (list $ $component) | quote }}
  namespace: {{ $.Release.Namespace }}
  labels: {{ include "ringbolt.allLabels" (list $ $component dict) }}
  {{- with $account.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- end }}
