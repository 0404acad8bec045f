#!/usr/bin/env bash
# The chart's pods as static pods. Folders in /srv stand for the claims and the Secret, with the owner
# and mode that fsGroup gives them, and the name server stands for the headless Service.
# shellcheck source=tests/guest/containers/kubelet.sh
source containers/kubelet.sh

DOMAIN=store-members.default.svc
export ETCDCTL_ENDPOINTS=https://store-0.$DOMAIN:2379 ETCDCTL_CACERT=ca.crt ETCDCTL_CERT=tls.crt ETCDCTL_KEY=tls.key

# A static pod may refer to no object, and its name has the node's as a suffix. Rare probes spare the CPU.
create_pod() { # create_pod NAME TEMPLATE
    install -d -g 65532 -m 2775 "/srv/$1"
    jq --arg name "$1" '{apiVersion: "v1", kind: "Pod"} + . | .metadata.name = $name | del(.spec.serviceAccountName)
        | .spec.volumes = [.spec.containers[0].volumeMounts[] | {name, hostPath: {path: "/srv/\(if .name == "tls" then .name else $name end)"}}]
        | .spec.containers[0] |= (.env = [{name: "POD_NAME", value: $name}] | .readinessProbe.periodSeconds = 20
            | .readinessProbe.timeoutSeconds = 60)' "$2" >"$1.yaml"
    mv "$1.yaml" "$MANIFESTS"
}

publish_name() { # publish_name POD: only once it runs, as DNS lags in a cluster too
    await pod "$1" .status.podIP
    echo "$(</run/awaited) $1.$DOMAIN.cluster.local" >"/run/pod-names/$1"
    kill -HUP "$(</run/dnsmasq.pid)"
    # For etcdctl, which runs on the node.
    { echo '127.0.0.1 localhost guest'; sed 's/\.cluster\.local$//' /run/pod-names/*; } >/etc/hosts
}

value_at() { ETCDCTL_ENDPOINTS=https://$1.$DOMAIN:2379 value_of "$2"; } # value_at POD KEY

found_the_cluster() {
    local name
    install -D -g 65532 -m 0440 -t /srv/tls ca.crt tls.crt tls.key
    for name in store-{0,1,2}; do create_pod "$name" founder.json; done
    for name in store-{0,1,2}; do publish_name "$name"; done
    for name in store-{0,1,2}; do await_pod "$name"; done
    create_pod store-backup runner.json
    await ctl put greeting hello
    for name in store-{0,1,2}; do
        expect hello value_at "$name" greeting
        expect_no_restart "$name"
    done
    expect 65532 stat -c %u /srv/store-0/data
    expect_engine store-0 '"io-engine":"uring"'
    await_pod store-backup
}

replace_a_pod() { # it returns at another address, without bootstrap, and with a profile that denies io_uring
    local address
    address=$(pod store-1 .status.podIP)
    delete_pod store-1
    await ctl put missed-by store-1
    create_pod store-1 member.json
    publish_name store-1
    await_pod store-1
    [ "$(pod store-1 .status.podIP)" != "$address" ] || fail "store-1 has kept its address"
    expect store-1 value_at store-1 missed-by
    expect_engine store-1 '"io-engine":"epoll".*seccomp'
    expect_no_restart store-1
}

change_members() { # change_members COUNT COMMAND: a change that times out may have been made
    eval "ctl ${2#etcdctl}" || [ "$(ctl member list | wc -l)" = "$1" ]
}

replace_a_claim() { # by the manual's lines, in their order
    local id lines line
    id=$(answer member list | awk -F ', ' '$3 == "store-2" { print $1 }')
    mapfile -t lines < <(manual_block helm.md 'After a loss')
    for line in "${lines[@]}"; do
        case $line in
            'etcdctl member remove '*) await change_members 2 "${line/ID/$id}" ;;
            'etcdctl member add '*) await change_members 3 "$line" ;;
            'kubectl delete pvc '*) ;; # a claim stays until its pod has gone
            'kubectl delete pod '*)
                delete_pod store-2
                rm -r /srv/store-2
                create_pod store-2 member.json
                publish_name store-2
                ;;
            *) fail "this step is unknown: $line" ;;
        esac
    done
    await_pod store-2
    expect hello value_at store-2 greeting
    answer member list | grep ', started, store-2,' | grep -v "^$id" || fail "store-2 is no new member"
}

has_backed_up() {
    local newest
    newest=$(revision) &&
        [ "$(verified_revision file:///backups/store --mount=type=bind,src=/srv/store-backup,dst=/backups,options=rbind:ro)" = "$newest" ]
}

verify_the_backup() {
    await ctl put last write
    await has_backed_up
    expect_no_restart store-backup
}
