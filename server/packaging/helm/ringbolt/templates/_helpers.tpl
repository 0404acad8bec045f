{{/* After `helm upgrade --reuse-values`, a value that release 0.2.0 lacks has no default: write (.Values.a).b. */}}

{{/* The labels of selectors. Takes a list of the root and a component: member, backup or await. */}}
{{- define "ringbolt.labels" -}}
app.kubernetes.io/name: ringbolt
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The labels of an object. Takes a list of the root, a component and further labels. */}}
{{- define "ringbolt.allLabels" -}}
{{ $own := include "ringbolt.labels" (initial .) | fromYaml -}}
{{ merge $own (last . | default dict) ((first .).Values.commonLabels | default dict) | toJson }}
{{- end }}

{{/*
What becomes of the value bootstrap: off, on, done because all members are ready, overruled by the ConfigMap of
founded.yaml, or renewed in spite of it. Only an install renews it.
*/}}
{{- define "ringbolt.bootstrap" -}}
{{ if not .Values.bootstrap }}off
{{- else if not (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-founded" .Release.Name)) }}
{{- $ready := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "status" "readyReplicas" 0 }}
{{- ternary "done" "on" (and .Release.IsUpgrade (eq (int $ready) (int .Values.members))) }}
{{- else if .Release.IsInstall }}renewed
{{- else }}overruled
{{- end }}
{{- end }}

{{/*
Not empty if the install waits for the members, and then ends the bootstrap. Under `helm template` even the lookup of
a list is empty. That output gets no such hooks, because kubectl would apply them at once.
*/}}
{{- define "ringbolt.awaitsMembers" -}}
{{ if and .Values.bootstrap .Release.IsInstall (lookup "v1" "ConfigMap" .Release.Namespace "") }}true{{ end }}
{{- end }}

{{/* Takes a list of the root and a component. The name is never empty, because an update would keep the old one. */}}
{{- define "ringbolt.serviceAccount" -}}
{{ $root := first . -}}
{{ $name := "default" -}}
{{ with $root.Values.serviceAccount -}}
{{ $name = .name | default (and .create $root.Release.Name) | default $name -}}
{{ end -}}
{{ with and (eq (last .) "backup") $root.Values.backup.serviceAccount -}}
{{ $name = .name | default (and .create (printf "%s-backup" $root.Release.Name)) | default $name -}}
{{ end -}}
{{ $name }}
{{- end }}

{{/* The alert rules count the targets of a job with "ringbolt" or "etcd" in its name as members. */}}
{{- define "ringbolt.memberJob" }}ringbolt-etcd-{{ .Release.Namespace }}-{{ .Release.Name }}{{ end }}

{{- define "ringbolt.backupJob" }}backup-{{ printf "%s-%s" .Release.Namespace .Release.Name | sha256sum | trunc 8 }}{{ end }}

{{- define "ringbolt.scheme" }}{{ ternary "https" "http" .Values.tls.enabled }}{{ end }}

{{/* What follows the name of a pod in its host name. */}}
{{- define "ringbolt.domain" }}{{ .Release.Name }}-members.{{ .Release.Namespace }}.svc{{ end }}

{{/* The client URLs of all members. */}}
{{- define "ringbolt.endpoints" -}}
{{ range $n := until (int .Values.members) -}}
{{ if $n }},{{ end }}{{ include "ringbolt.scheme" $ }}://{{ $.Release.Name }}-{{ $n }}.{{ include "ringbolt.domain" $ }}:2379
{{- end }}
{{- end }}

{{- define "ringbolt.tlsSecret" -}}
{{ required "set tls.secretName to a Secret with ca.crt, tls.crt and tls.key" .Values.tls.secretName }}
{{- end }}

{{- define "ringbolt.pod" -}}
automountServiceAccountToken: false
{{- /* A release named etcd would get variables such as ETCD_PORT. */}}
enableServiceLinks: false
{{- with .Values.podSecurityContext }}
securityContext: {{ toJson . }}
{{- else }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  {{- /* From containerd 2.0 on, this profile blocks io_uring, and the server then uses epoll. */}}
  seccompProfile: {{ .Values.seccompProfile | default (dict "type" "RuntimeDefault") | toJson }}
{{- end }}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "ringbolt.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ with .Values.image.digest }}@{{ . }}{{ end }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
workingDir: /
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
