{{- /*
This ConfigMap overrules bootstrap=true, which a rollback or an old values file brings back. It is a hook,
because a rollback deletes ordinary objects, and Helm 3 cannot roll forward to one that it has kept.
*/}}
{{- $state := include "ringbolt.bootstrap" . }}
{{- if has $state (list "off" "renewed") }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-founded
  namespace: {{ .Release.Namespace }}
  labels: {{ include "ringbolt.allLabels" (list . "member" dict) }}
  annotations:
    {{- if eq $state "off" }}
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    argocd.argoproj.io/sync-options: Prune=false
    {{- else }}
    {{- /* This hook only deletes the ConfigMap. */}}
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- end }}
data:
  initial-cluster-state: existing
{{- end }}
