#!/usr/bin/env bash
# The part of the suite `helm` that renders the chart: each value arrives in an object that the apiserver accepts.
# shellcheck disable=SC2016 # jq's variables

render() { # render [helm's flags]
    helm template store "$CHART" "$@" |
        kube create --dry-run=server --validate=strict --warnings-as-errors -o json -f - >"$WORK/objects.json"
}

expect_object() { # expect_object KIND/NAME CONDITION
    jq -se --arg id "$1" 'map(select("\(.kind)/\(.metadata.name)" == $id))[0] | . and ('"$2)" \
        "$WORK/objects.json" >/dev/null || fail "$1 is missing, or fails: $2"
}

expect_pod_values() { # expect_pod_values KIND/NAME COMPONENT
    expect_object "$1" '.spec.template | [.metadata.labels.role, .metadata.annotations.note, .spec.volumes[-1].name,
        (.spec.containers[0] | .env[-1].value, .volumeMounts[-1].name)] | unique == ["'"$2"'"]'
    expect_object "$1" '.metadata.name as $name | .spec.template.spec | .serviceAccountName == $name
        and .securityContext.seccompProfile.type == "Localhost" and .affinity.nodeAffinity[][0].weight == 7
        and (.containers[0].image | endswith(":one@sha256:0123"))'
    expect_object "$1" '.spec.selector.matchLabels | length == 3'
    expect_object "ServiceAccount/${1#*/}" ".metadata.annotations.role == \"$2\""
}

expect_alerts() { # all but the disabled one, and only for the jobs of the ServiceMonitors
    jq 'select(.kind == "PrometheusRule").spec' "$WORK/objects.json" >"$WORK/rules.json"
    promtool check rules "$WORK/rules.json"
    diff <(sed -n '/RingboltSlowPeer/d; s/.*- alert: //p' server/packaging/monitoring/alerts.yaml) \
        <(jq -r '.groups[].rules[].alert' "$WORK/rules.json")
    diff <(jq -r 'select(.kind == "ServiceMonitor") | "job=\"\(.spec.endpoints[0].relabelings[0].replacement)\""' \
        "$WORK/objects.json" | sort) \
        <(jq -r '.groups[].rules[] | (.expr | scan("job[=!][^,}]*")) // .alert' "$WORK/rules.json" | sort -u)
}

check_values() {
    helm lint "$CHART" "${SETTINGS[@]}"
    fails_with tls.secretName helm template store "$CHART"
    fails_with members helm template store "$CHART" "${SETTINGS[@]}" --set members=2
    fails_with serviceMonitor.enabled helm template store "$CHART" --set tls.enabled=false,prometheusRule.enabled=true
    render "${SETTINGS[@]}"
    expect_object StatefulSet/store '.spec.template.spec.serviceAccountName == "default"'
    # With MaxUnavailableStatefulSet, an upgrade would restart all members that have been ready for less than this.
    expect_object StatefulSet/store '.spec.minReadySeconds == null'
    render --set members=1,tls.enabled=false,antiAffinity=preferred,backup.to=s3://a/b,serviceAccount.name=mine \
        --set backup.envSecretName=s3,backup.caConfigMapName=s3,storage.className=fast \
        --set podSecurityContext.runAsNonRoot=true,podSecurityContext.seccompProfile.type=RuntimeDefault
    expect_object Deployment/store-backup '.spec.template.spec | .serviceAccountName == "mine" and .securityContext.runAsUser == null'

    render "${SETTINGS[@]}" --values tests/suites/helm/all-values.yaml
    jq -se 'all(.metadata.labels | .team == "common" and .["app.kubernetes.io/name"] == "ringbolt")' \
        "$WORK/objects.json" >/dev/null || fail "commonLabels are missing, or replace the chart's"
    expect_pod_values StatefulSet/store member
    expect_pod_values Deployment/store-backup backup
    expect_object StatefulSet/store '.spec | .template.spec.topologySpreadConstraints[0].labelSelector == .selector'
    expect_object Service/store '.spec.type == "NodePort" and .metadata.annotations.note == "clients"'
    expect_object ServiceMonitor/store-member '.spec.endpoints[0].interval == "15s"'
    expect_object PrometheusRule/store '.metadata.labels.release == "prometheus"'
    expect_alerts
}
