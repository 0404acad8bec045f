{{/*
Refuses an upgrade that would restart one of the only two ready members. Takes a list of the root and the
hash of the new pod template.

Under the policy Parallel, the controller replaces the pods from the last to the first. It waits for a pod
that it has replaced, but not for an earlier one that is down, and it ignores the disruption budget. So an
upgrade is safe if only the last member is down. With fewer than two ready members there is no quorum to lose.

The allowance names one revision, because --reuse-values keeps it. A pod is looked up last, so that no other
upgrade needs the permission to get pods.
*/}}
{{- define "ringbolt.checkQuorum" }}
{{- $release := (first .).Release }}
{{- $live := lookup "apps/v1" "StatefulSet" $release.Namespace $release.Name }}
{{- $restarts := ne (dig "metadata" "annotations" "ringbolt/pod-template-hash" "" $live) (last .) }}
{{- $isAllowed := eq (int (first .).Values.allowQuorumLossInRevision) $release.Revision }}
{{- if and $restarts (not $isAllowed) (eq (dig "status" "readyReplicas" 0 $live | int) 2) }}
{{- $pod := printf "%s-2" $release.Name }}
{{- range lookup "v1" "Pod" $release.Namespace $pod | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "only two of the three members are ready, and this upgrade would restart %s, so the store would lose its quorum. Repair the member that is down, and upgrade then. If this upgrade is the repair, accept the outage with --set allowQuorumLossInRevision=%d" $pod $release.Revision) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
