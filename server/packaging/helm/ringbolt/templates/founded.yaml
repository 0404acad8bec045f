{{- /*
This ConfigMap overrules bootstrap=true, which a rollback or an old values file brings back. It is a hook,
because a rollback deletes ordinary objects, and Helm 3 cannot roll forward to one that it has kept.
It must not come before every member has its data: a member without data could then never start.
*/}}
{{- define "ringbolt.founded" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ (first .).Release.Name }}-founded
  namespace: {{ (first .).Release.Namespace }}
  labels: {{ include "ringbolt.allLabels" (list (first .) "member" dict) }}
  annotations:
    helm.sh/hook: {{ index . 1 }}
    helm.sh/hook-delete-policy: {{ last . }}
    helm.sh/hook-weight: "1"
    argocd.argoproj.io/sync-options: Prune=false
data:
  initial-cluster-state: existing
{{- end }}

{{- $state := include "ringbolt.bootstrap" . }}
{{- if eq $state "off" }}
{{- include "ringbolt.founded" (list . "pre-install,pre-upgrade,pre-rollback" "before-hook-creation") }}
{{- else if eq $state "done" }}
{{- include "ringbolt.founded" (list . "pre-upgrade" "before-hook-creation") }}
{{- else if eq $state "renewed" }}
{{- /* This hook only deletes the ConfigMap. */}}
{{- include "ringbolt.founded" (list . "pre-install" "before-hook-creation,hook-succeeded") }}
{{- end }}
{{- if include "ringbolt.awaitsMembers" . }}
{{- /* Its weight puts it after the Job of await-members.yaml. */}}
{{- include "ringbolt.founded" (list . "post-install" "before-hook-creation") }}
{{- end }}
