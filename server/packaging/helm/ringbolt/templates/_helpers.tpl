{{/* Takes a list of the root and a component: member or backup. */}}
{{- define "ringbolt.labels" -}}
app.kubernetes.io/name: ringbolt
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "ringbolt.scheme" }}{{ ternary "https" "http" .Values.tls.enabled }}{{ end }}

{{/* What follows the name of a pod in its host name. */}}
{{- define "ringbolt.domain" }}{{ .Release.Name }}-members.{{ .Release.Namespace }}.svc{{ end }}

{{- define "ringbolt.tlsSecret" -}}
{{ required "set tls.secretName to a Secret with ca.crt, tls.crt and tls.key" .Values.tls.secretName }}
{{- end }}

{{- define "ringbolt.pod" -}}
automountServiceAccountToken: false
{{- /* A release named etcd would get variables such as ETCD_PORT. */}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  {{- /* A runtime's default profile blocks io_uring, and the server then uses epoll. */}}
  seccompProfile: {type: RuntimeDefault}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "ringbolt.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
workingDir: /
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
