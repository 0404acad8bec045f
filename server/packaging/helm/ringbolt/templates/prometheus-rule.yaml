{{- if (.Values.prometheusRule).enabled }}
{{- if not .Values.serviceMonitor.enabled }}
{{- fail "the alert rules select the jobs of the ServiceMonitors: set serviceMonitor.enabled too" }}
{{- end }}
{{- /* Every selector is narrowed to this release, or the rules would also fire for other stores. */}}
{{- $members := printf "job=%q" (include "ringbolt.memberJob" .) }}
{{- $runner := printf "job=%q" (include "ringbolt.backupJob" .) }}
{{- $groups := list }}
{{- range (.Files.Get "files/alerts.yaml" | fromYaml).groups }}
{{- $isBackup := eq .name "ringbolt-backup" }}
{{- $rules := list }}
{{- range .rules }}
{{- $expr := regexReplaceAll `job=~"[^"]*"` .expr (ternary $runner $members $isBackup) }}
{{- $expr = regexReplaceAll `ringbolt_backup_\w+` $expr (printf "${0}{%s}" $runner) | replace "}{" ", " }}
{{- if not (has .alert ($.Values.prometheusRule.disabledAlerts | default list)) }}
{{- $rules = append $rules (set . "expr" $expr) }}
{{- end }}
{{- end }}
{{- if and $rules (or $.Values.backup.to (not $isBackup)) }}
{{- $groups = append $groups (set . "rules" $rules) }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace }}
  labels: {{ include "ringbolt.allLabels" (list . "member" .Values.prometheusRule.labels) }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
