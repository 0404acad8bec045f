#!/usr/bin/env bash
# The part of the suite `helm` that installs, upgrades and rolls back. The StatefulSet's controller
# makes pods and claims, but no node runs them.

RELEASE_0_2_0=5cf7235
RELEASE_0_5_0=bc0564b

save_members() { # save_members FILE: the StatefulSet, with the variables that a kubelet would now take from ConfigMaps
    kube get statefulset,configmap -o json | jq '.items as $all | $all[] | select(.kind == "StatefulSet")
        | .spec.template.spec.containers[0].env |= map(.valueFrom.configMapKeyRef as $from | select($from) | {name, value: (
            ($all[] | select(.kind == "ConfigMap" and .metadata.name == $from.name).data[$from.key])
            // if $from.optional then empty else error("\($from.name) is missing") end)})' >"$1"
}

expect_state() { # expect_state new|existing WHEN: what a member without data would start with
    local state
    save_members "$WORK/state.json"
    state=$(jq -r '.spec.template.spec.containers[0] | (.command[] | scan("^--initial-cluster-state=(.*)")[0]),
        (.env[] | select(.name == "ETCD_INITIAL_CLUSTER_STATE").value)' "$WORK/state.json")
    [ -s "$WORK/state.json" ] || fail "there is no StatefulSet $2"
    [ "${state:-new}" = "$1" ] || fail "the cluster state is ${state:-new} $2"
}

install_store() { helm install store "$CHART" "${SETTINGS[@]}" "$@" >"$WORK/notes"; }

has_await_pod() { [ -n "$(kube get pods -l job-name=store-await -o name)" ]; }

finish_install() { # finish_install COMMAND...: of an install with bootstrap=true, whose Job succeeds
    local installer
    "$@" &
    installer=$!
    wait_for "$PATIENCE" "the install's Job" has_await_pod
    expect_state new "while the install waits for the members"
    kube get job store-await -o json >"$WORK/await.json"
    kube patch "$(kube get pods -l job-name=store-await -o name)" --subresource=status --type=merge \
        -p '{"status": {"phase": "Succeeded"}}'
    wait $installer
    expect_state existing "after the install"
}

time_out_install() {
    ! install_store --set bootstrap=true --timeout=1s 2>"$WORK/error" || fail "the install has not waited for the members"
    grep -q post-install "$WORK/error" || fail "the install has failed with: $(cat "$WORK/error")"
}

upgrade_store() { helm upgrade store "$CHART" --reuse-values "$@" >"$WORK/notes"; }

has_no_pods() { local pods; pods=$(kube get pods -o name) && [ -z "$pods" ]; }

delete_store() {
    helm uninstall store --ignore-not-found
    kube delete all,servicemonitors,pdb,configmaps -l app.kubernetes.io/instance=store
    wait_for "$PATIENCE" "the pods to go" has_no_pods
    kube delete pvc --all
} >/dev/null

await_pods() { wait_for "$PATIENCE" "pods and claims" kube get pod/store-{0,1,2} pvc/data-store-{0,1,2}; }

check_rollbacks() {
    time_out_install
    upgrade_store --set image.tag=corrected
    helm rollback store 1
    expect_state new "during a slow first install"
    save_members "$WORK/founder.json"
    upgrade_store --set bootstrap=false --set 'extraArgs={--quota-backend-bytes=1GiB}' --set 'backup.extraArgs={--max-lag=1s}'
    expect_state existing "without bootstrap"
    save_members "$WORK/member.json"
    kube get deployment store-backup -o json >"$WORK/runner.json"
    helm rollback store 1
    expect_state existing "after a rollback"
    save_members "$WORK/rolled-back.json"
    upgrade_store
    expect_state existing "after an upgrade with the values of a rollback"
    grep -q 'bootstrap=true has no effect' "$WORK/notes" || fail "the notes are: $(cat "$WORK/notes")"
    helm rollback store 4
    expect_state existing "after rolling forward"
    kube delete configmap store-founded
    upgrade_store --set bootstrap=true
    expect_state new "without the ConfigMap"
    delete_store
}

check_reinstalls() {
    install_store
    expect_state existing "by default"
    upgrade_store --set bootstrap=true
    expect_state existing "with old values after an install on kept claims"
    kube delete configmap store-founded
    upgrade_store --set bootstrap=true
    expect_state new "once a forgotten bootstrap is set"
    upgrade_store --set bootstrap=false
    helm uninstall store
    finish_install install_store --set bootstrap=true
    upgrade_store --set bootstrap=false
    helm rollback store 1
    expect_state existing "after a rollback to a revision that has deleted the ConfigMap"
    delete_store
}

check_applied_templates() {
    local step
    for step in true:new false:existing true:existing; do
        helm template store "$CHART" "${SETTINGS[@]}" --set "bootstrap=${step%:*}" | kube apply -f - >/dev/null
        expect_state "${step#*:}" "in a template with bootstrap=${step%:*}"
    done
    delete_store
}

check_fixed_members() {
    install_store
    await_pods
    fails_with 'is of a cluster of 3-https' helm upgrade store "$CHART" --reuse-values --set members=1
    helm template store "$CHART" "${SETTINGS[@]}" --set members=1 --show-only templates/statefulset.yaml >"$WORK/one.yaml"
    fails_with 'updates to statefulset spec for fields other than' kube apply -f "$WORK/one.yaml"
    delete_store
}

save_old_chart() { git archive -o "$WORK/old.tgz" --prefix=ringbolt/ "$1:server/packaging/helm/ringbolt"; }

check_missing_values() { # --reuse-values gives no default to a value that the first chart lacked
    if ! save_old_chart $RELEASE_0_2_0; then
        not_checked "the upgrade from the chart of 0.2.0, which needs the git history"
        return
    fi
    CHART=$WORK/old.tgz install_store --set bootstrap=true
    CHART=$WORK/old.tgz upgrade_store --set bootstrap=false
    upgrade_store
    expect_state existing "after an upgrade from 0.2.0"
    upgrade_store --values tests/suites/helm/all-values.yaml
    delete_store
}

pod_ids() { kube get pod/store-{0,1,2} -o 'jsonpath={.items[*].metadata.uid}'; }

check_manual() { # its commands install, and grow the volumes beneath the same pods
    local pods sizes
    finish_install follow_manual 'Run it in Kubernetes with Helm'
    await_pods
    pods=$(pod_ids)
    kube patch pvc data-store-{0,1,2} --subresource=status -p '{"status": {"phase": "Bound"}}' # as a volume driver would
    follow_manual 'Grow the volumes'
    kube wait statefulset/store --for='jsonpath={.status.updatedReplicas}=3' --timeout="${PATIENCE}s"
    [ "$(pod_ids)" = "$pods" ] || fail "growing the volumes has replaced pods"
    sizes=$(kube get statefulset,pvc -o 'jsonpath={..requests.storage}')
    [ "$sizes" = '16Gi 16Gi 16Gi 16Gi' ] || fail "the sizes are $sizes"
    follow_manual 'After a loss' '/^etcdctl/d'
    await_pods
    [ "$(kube get pvc data-store-2 -o 'jsonpath={.status.phase}')" = Pending ] || fail "store-2 has no new claim"
    kube delete secret store-tls
    delete_store
}

report_pod() { # report_pod N True|False: its readiness, as a kubelet would report it, since long ago
    kube patch pod "store-$1" --subresource=status --type=merge -p '{"status": {"phase": "Running", "conditions":
        [{"type": "Ready", "status": "'"$2"'", "lastTransitionTime": "2020-01-01T00:00:00Z"}]}}'
}

has_ready() { [ "$(kube get statefulset store -o json | jq '.status.readyReplicas // 0')" = "$1" ]; }

report_pods() { # report_pods True|False...: for each of the three pods
    local n=0 status
    for status in "$@"; do wait_for "$PATIENCE" "pod store-$n" report_pod $((n++)) "$status"; done
    wait_for "$PATIENCE" "the controller to count the pods" has_ready "$(grep -o True <<<"$*" | wc -l)"
}

pod_id() { kube get "pod/store-$1" -o 'jsonpath={.metadata.uid}'; }

is_replaced() { local id; id=$(pod_id "$1") && [ "$id" != "$2" ]; } # is_replaced N OLD_ID

expect_last_pod_replaced() { # expect_last_pod_replaced ARGUMENT...: by an upgrade, which leaves the others alone
    local ids
    read -ra ids <<<"$(pod_ids)"
    upgrade_store "$@"
    wait_for "$PATIENCE" "store-2 to be replaced" is_replaced 2 "${ids[2]}"
    [ "$(pod_id 0) $(pod_id 1)" = "${ids[*]:0:2}" ] || fail "an upgrade with $* has replaced several pods"
}

expect_refusal() { # expect_refusal REVISION ARGUMENT...
    fails_with "--set allowQuorumLossInRevision=$1" helm upgrade store "$CHART" --reuse-values "${@:2}"
}

check_member_down() {
    install_store
    report_pods True True True
    kube patch pod store-0 -p '{"metadata": {"finalizers": ["ringbolt.test/slow-stop"]}}'
    kube delete pod store-0 --wait=false # it stays ready while it terminates
    kube wait statefulset/store --for='jsonpath={.status.updatedReplicas}=2' --timeout="${PATIENCE}s"
    expect_refusal 2 --set image.tag=a
    kube patch pod store-0 -p '{"metadata": {"finalizers": null}}'
    report_pods False True True
    expect_refusal 2 --set image.tag=a
    upgrade_store --set 'backup.extraArgs={--max-lag=1s}' # restarts no member
    expect_last_pod_replaced --set image.tag=a --set allowQuorumLossInRevision=3
    report_pods True True False
    expect_last_pod_replaced --set image.tag=b # the repair of an upgrade that is stuck
    report_pods True False False
    expect_last_pod_replaced --set image.tag=c # there is no quorum to lose
    delete_store

    save_old_chart $RELEASE_0_5_0 || { not_checked "the upgrade from the chart of 0.5.0"; return; }
    # With the chart's own tag, the allowed upgrade would replace store-2, and leave no quorum to guard.
    CHART=$WORK/old.tgz install_store --set image.tag=fixed
    report_pods True False True
    expect_refusal 2 --set image.tag=a
    upgrade_store --set allowQuorumLossInRevision=2
    expect_refusal 3 --set image.tag=a # the reused allowance has expired
    report_pods True True True
    expect_last_pod_replaced --set image.tag=a
    delete_store
}

check_late_members() {
    time_out_install
    report_pods True True False
    upgrade_store
    expect_state new "while a member has not started"
    report_pods True True True
    upgrade_store
    expect_state existing "after an upgrade that has found all members ready"
    delete_store
}

check_releases() {
    check_manual
    check_rollbacks
    check_reinstalls
    check_late_members
    check_applied_templates
    check_fixed_members
    check_missing_values
    check_member_down
    echo "Helm $(helm version --short): no rollback lets members found a cluster, and no upgrade ends the quorum"
}
