{{- if .Values.serviceMonitor.enabled }}
{{- $jobs := dict "member" (include "ringbolt.memberJob" .) }}
{{- if .Values.backup.to }}
{{- $_ := set $jobs "backup" (include "ringbolt.backupJob" .) }}
{{- end }}
{{- range $component, $job := $jobs }}
{{- $labels := include "ringbolt.labels" (list $ $component) }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $.Release.Name }}-{{ $component }}
  namespace: {{ $.Release.Namespace }}
  labels: {{ include "ringbolt.allLabels" (list $ $component $.Values.serviceMonitor.labels) }}
spec:
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  endpoints:
    - port: metrics
      {{- with $.Values.serviceMonitor.interval }}
      interval: {{ quote . }}
      {{- end }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
{{- end }}
{{- end }}
