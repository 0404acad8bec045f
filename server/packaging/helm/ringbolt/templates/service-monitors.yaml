{{- if .Values.serviceMonitor.enabled }}
{{- /* The alert rules count the targets of a job with "ringbolt" or "etcd" in its name as members. */}}
{{- $release := printf "%s-%s" .Release.Namespace .Release.Name }}
{{- $jobs := dict "member" (printf "ringbolt-etcd-%s" $release) }}
{{- if .Values.backup.to }}
{{- $_ := set $jobs "backup" (printf "backup-%s" (sha256sum $release | trunc 8)) }}
{{- end }}
{{- range $component, $job := $jobs }}
{{- $labels := include "ringbolt.labels" (list $ $component) }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $.Release.Name }}-{{ $component }}
  namespace: {{ $.Release.Namespace }}
  labels: {{ merge (fromYaml $labels) $.Values.serviceMonitor.labels | toJson }}
spec:
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  endpoints:
    - port: metrics
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
{{- end }}
{{- end }}
