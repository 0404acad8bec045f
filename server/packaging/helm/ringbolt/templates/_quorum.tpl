{{/*
Refuses an upgrade that would restart one of the only two ready members. Takes a list of the root and the
hash of the new pod template.

Under the policy Parallel, the controller replaces the pods from the last to the first. It waits for a pod
that it has replaced, but not for an earlier one that is down, and it ignores the disruption budget. So an
upgrade is safe if only the last member is down. With fewer than two ready members there is no quorum to lose.

The allowance names one revision, because --reuse-values keeps it. The pods are looked up only if the
StatefulSet's status shows that one may be down, so that no other upgrade needs the permission to get pods.
That status counts a terminating pod as ready, but not as updated.
*/}}
{{- define "ringbolt.checkQuorum" }}
{{- $release := (first .).Release }}
{{- $live := lookup "apps/v1" "StatefulSet" $release.Namespace $release.Name }}
{{- $restarts := ne (dig "metadata" "annotations" "ringbolt/pod-template-hash" "" $live) (last .) }}
{{- $isAllowed := eq (int (first .).Values.allowQuorumLossInRevision) $release.Revision }}
{{- $ready := dig "status" "readyReplicas" 0 $live | int }}
{{- $updated := dig "status" "updatedReplicas" 0 $live | int }}
{{- if and $restarts (not $isAllowed) (or (eq $ready 2) (and (eq $ready 3) (lt $updated 3))) }}
{{- $up := list }}
{{- range $n := until 3 }}
{{- $pod := lookup "v1" "Pod" $release.Namespace (printf "%s-%d" $release.Name $n) }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}
{{- $up = append $up $n }}
{{- end }}
{{- end }}
{{- end }}
{{- if and (eq (len $up) 2) (has 2 $up) }}
{{- fail (printf "only two of the three members are ready, and this upgrade would restart %s-2, so the store would lose its quorum. Repair the member that is down, and upgrade then. If this upgrade is the repair, accept the outage with --set allowQuorumLossInRevision=%d" $release.Name $release.Revision) }}
{{- end }}
{{- end }}
{{- end }}
