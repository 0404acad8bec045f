#!/usr/bin/env bash
# Prints the settings of a running etcd or Ringbolt as a ringbolt.yaml, with the data
# directory and the socket of ringbolt.service. The first line names the present data directory,
# for the next steps of moving-from-debian-etcd.md in the manual.
#   bash etcd-settings.sh PID
set -euo pipefail
export LC_ALL=C

SOCKET=unix:///run/ringbolt/client.sock
SEPARATOR=$'\037' # between the values of a repeated flag
declare -A SETTINGS=(["listen-client-urls"]=http://localhost:2379)

die() {
    echo "etcd-settings.sh: $*" >&2
    exit 1
}

is_repeated() { [[ $1 =~ ^(cpus|limit|keyspace|unix-allow|peer-unix-allow)$ ]]; }

is_ignored() { # is_ignored PID NAME=VALUE: as a key, such a variable could take effect
    [[ $2 == RINGBOLT_* && $(readlink "/proc/$1/exe") != */ringbolt*([!/]) ]] ||
        [[ $(env -i PATH="$PATH" "$2" ringbolt config check 2>&1) == *'unrecognized environment variable'* ]]
}

open_data_directory() { # open_data_directory PID: of etcd, by the database that it has open
    find "/proc/$1/fd" -lname '*/member/snap/db' -printf '%l\n' 2>/dev/null | sed -n '1s|/member/snap/db$||p'
}

read_variables() { # read_variables PID
    local entry name
    while IFS= read -r -d '' entry; do
        [[ $entry =~ ^(ETCD|RINGBOLT)_([A-Z0-9_]+)=(.+)$ ]] || continue
        name=${BASH_REMATCH[2],,}
        if is_ignored "$1" "$entry"; then
            echo "# Left out, because it has no effect: ${entry%%=*}"
        else
            SETTINGS[${name//_/-}]=${entry#*=}
        fi
    done <"/proc/$1/environ"
}

read_flags() { # read_flags PID
    local words name value
    mapfile -d '' words <"/proc/$1/cmdline"
    [[ ${words[0]-} =~ (etcd|ringbolt)[^/]*$ ]] || die "process $1 is '${words[0]-}'; give the PID of etcd itself"
    set -- "${words[@]:1}"
    while [ $# -gt 0 ]; do
        [[ $1 =~ ^--?([a-z0-9-]+)(=(.*))?$ ]] || die "'$1' on the server's command line is no flag"
        name=${BASH_REMATCH[1]} value=${BASH_REMATCH[3]}
        if [[ $1 != *=* ]]; then
            if [[ $# = 1 || $2 =~ ^--?[a-z] ]]; then value=true; else value=$2 && shift; fi
        fi
        shift
        if is_repeated "$name"; then value=${SETTINGS[$name]:+${SETTINGS[$name]}$SEPARATOR}$value; fi
        SETTINGS[$name]=$value
    done
}

key_of() { # key_of FLAG: prints KEY or SECTION/KEY, or nothing if a member with data needs none
    local side=client name=${1#peer-}
    [ "$name" = "$1" ] || side=peer
    case $name in
        cert-file | key-file | client-cert-file | client-key-file | client-cert-auth | trusted-ca-file | \
            auto-tls | skip-client-san-verification) echo "$side-transport-security/$name" ;;
        crl-file | client-crl-file) echo "$side-transport-security/crl-file" ;;
        cert-allowed-* | client-cert-allowed-*) echo "$side-transport-security/${name#*cert-}" ;;
        socket-reuse-*) echo "socket-options/${name#socket-}" ;;
        discovery-srv*) echo "$1" ;;
        discovery* | version | unsupported-arch | notify-without-quorum | exit-status-on-damage) ;;
        *) echo "$1" ;;
    esac
}

value_of() { # value_of FLAG: prints its value in YAML
    local value=${SETTINGS[$1]//\'/\'\'}
    if is_repeated "$1"; then
        echo "[${value:+"'${value//$SEPARATOR/\', \'}'"}]"
    elif [[ $1 =~ ^(cipher-suites|log-outputs?|.*-cert-allowed-.*)$ ]]; then
        echo "[${value:+"'${value//,/\', \'}'"}]"
    elif [[ ${value,,} =~ ^(true|false|0|-?[1-9][0-9]*)$ ]]; then
        echo "$value"
    else
        echo "'$value'"
    fi
}

print_settings() {
    local name key value section=
    echo "# Configuration of ringbolt.service. After a change: systemctl restart ringbolt"
    for name in "${!SETTINGS[@]}"; do
        key=$(key_of "$name")
        [ -z "$key" ] || printf '%s %s\0' "$key" "$(value_of "$name")"
    done | sort -z | while read -r -d '' key value; do
        if [[ $key == */* ]]; then
            [ "$section" = "${key%/*}" ] || echo "${key%/*}:"
            section=${key%/*} key="  ${key#*/}"
        fi
        echo "$key: $value"
    done
}

print_file() { # print_file FILE
    grep -q '^data-dir:' "$1" || die "the server reads $1, in which no line begins with data-dir:; add one"
    sed -E "s|^data-dir:.*|data-dir: /var/lib/ringbolt|
        \\|$SOCKET|! s|^listen-client-urls: *['\"]?[a-z][^'\"[:space:]]+|&,$SOCKET|" "$1"
}

# A purge of etcd-server deletes /var/lib/etcd, and a leftover force would cut the member off its peers.
remove_hazards() {
    sed -E "s|^wal-dir: *['\"]?/var/lib/etcd/.*|# Move it from the old &\nwal-dir: /var/lib/ringbolt-wal|
        s|^force-new-cluster:|# Left out: &|"
}

[[ $# = 1 && $1 =~ ^[0-9]+$ ]] || die "usage: bash etcd-settings.sh PID"
[ -r "/proc/$1/environ" ] || die "cannot read process $1; start the server, and run this as root"
command -v ringbolt >/dev/null || die "ringbolt is not in PATH; install it first"
data=$(open_data_directory "$1") || true # find fails if a connection closes meanwhile
[ -z "$data" ] || echo "# Moved from $data"
read_variables "$1"
read_flags "$1"
if [ -n "${SETTINGS["config-file"]-}" ]; then
    cd "/proc/$1/cwd"
    print_file "${SETTINGS["config-file"]}" | remove_hazards
else
    SETTINGS["data-dir"]=/var/lib/ringbolt
    [[ ,${SETTINGS["listen-client-urls"]}, == *,$SOCKET,* ]] || SETTINGS["listen-client-urls"]+=,$SOCKET
    print_settings | remove_hazards
fi
