#!/usr/bin/env bash
# What the systemd steps share. This folder is copied into the guest, and its scripts are sourced only there.

CONFIG=/etc/ringbolt/ringbolt.yaml
export SUDO_EDITOR=true SYSTEMD_BUS_TIMEOUT=900

# Also for the manual's blocks. Debian's etcdctl ignores ETCDCTL_COMMAND_TIMEOUT.
etcdctl() { command etcdctl --{dial,command,keepalive}-timeout=300s "$@"; }
export -f etcdctl

prepare_guest() {
    local name
    # Every daemon-reload would run these, which takes seconds under emulation.
    mkdir -p /etc/systemd/system-generators
    for name in /lib/systemd/system-generators/*; do
        [[ $name =~ debug|sysv ]] || ln -sf /dev/null "/etc/systemd/system-generators/${name##*/}"
    done
    echo 'Defaults env_keep += SYSTEMD_BUS_TIMEOUT' >/etc/sudoers.d/slow
    # apt gets the answers that the manual advises.
    echo 'APT::Get::Assume-Yes "true"; DPkg::Options { "--force-confold"; }; DPkg::Use-Pty "false";' \
        >/etc/apt/apt.conf.d/answers
    ln -f target/package/*.deb .
}

property() { systemctl show -P "$1" "${2:-ringbolt}"; } # property NAME [UNIT]

# shellcheck disable=SC2053 # a pattern
has_property() { [[ $(property "$1") == $2 ]]; } # has_property NAME PATTERN

expect_active() { # expect_active UNIT...
    local unit
    for unit in "$@"; do same "the state of $unit" active "$(property ActiveState "$unit")"; done
}

await_boot() { same "the system's state" running "$(systemctl is-system-running --wait)"; }

server_log() { journalctl --sync && journalctl -o cat "_SYSTEMD_INVOCATION_ID=$(property InvocationID)"; }

has_logged() { server_log | grep -F "$1"; }

put() { await etcdctl put "$@"; } # on a busy host, the server's own time limit can end a request

expect_value() { # expect_value KEY VALUE [ENDPOINT]
    same "the key $1" "$2" "$(etcdctl --endpoints="${3:-127.0.0.1:2379}" get --consistency=s --print-value-only "$1")"
}

expect_usual_paths() { # expect_usual_paths KEY VALUE
    test -d /var/lib/ringbolt/member/keyspaces/default
    run_block configuration.md Configuration >/dev/null
    same "the key $1 over the socket" "$2" "$(curl -fsS --unix-socket /run/ringbolt/client.sock localhost/v3/kv/range \
        -d "{\"key\": \"$(printf %s "$1" | base64)\", \"serializable\": true}" | jq -r '.kvs[0].value | @base64d')"
}

backup_has() { ringbolt-admin backup log --from=file:///var/lib/ringbolt-backup | grep " $1\$"; }

expect_backup_of() { # expect_backup_of KEY: the runner ships a new write
    await compgen -G '/var/lib/ringbolt-backup/full/*'
    put "$1" saved
    await backup_has "$1"
    ringbolt-admin backup verify --from=file:///var/lib/ringbolt-backup
}

data_checksums() { find /var/lib/ringbolt{,-backup} -type f -exec cksum {} + | sort; }

pair_settings() { # pair_settings N: of member 1 or 2 of a cluster of two
    cat <<YAML
name: m$1
data-dir: /var/lib/ringbolt/pair/m$1
listen-client-urls: http://127.0.0.$1:2379
advertise-client-urls: http://127.0.0.$1:2379
listen-peer-urls: http://127.0.0.$1:2380
initial-advertise-peer-urls: http://127.0.0.$1:2380
initial-cluster: m1=http://127.0.0.1:2380,m2=http://127.0.0.2:2380
heartbeat-interval: 500
election-timeout: 5000
YAML
}

start_peer() { systemd-run --collect --unit=peer --uid=ringbolt ringbolt --config-file=/etc/peer.yaml; }

lose_quorum() { # the service becomes one of two members, and the other stops
    pair_settings 1 >$CONFIG
    pair_settings 2 >/etc/peer.yaml
    start_peer
    systemctl restart ringbolt
    put pair whole
    systemctl stop peer
}

expect_no_quorum() {
    expect_active ringbolt
    has_property StatusText '*quorum*' || fail "the status is '$(property StatusText)'"
}

regain_quorum() {
    start_peer
    await has_logged 'ready to serve client requests'
    await has_property StatusText '!(*quorum*)'
    expect_value pair whole
    systemctl stop peer
}

install_etcd() {
    dpkg --install /opt/etcd-server/*.deb
    put from etcd
}

add_dependent_unit() {
    printf '%s\n' '[Unit]' {Requires,After}=etcd.service '[Service]' Type=oneshot RemainAfterExit=yes \
        'ExecStart=curl -fsS 127.0.0.1:2379/version' '[Install]' WantedBy=multi-user.target \
        >/etc/systemd/system/dependent.service
    systemctl enable --now dependent
}
