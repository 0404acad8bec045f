#!/usr/bin/env bash
# Builds the tarball and the .deb, installs each into a private root, and serves etcdctl with the
# unit's own command line and the sample configuration. Needs no root and changes nothing outside
# the work directory. BIN_DIR names programs that are already built; see server/packaging/build.sh.
# In tests/suites/package, image.sh checks the container image, static.sh the static tarball, release.sh the
# workflows and the assembly of a release, and without-go.sh a machine without Go.
set -euo pipefail
source tests/suites/lib.sh
need strip readelf curl jq openssl
peers etcd
source tests/lib/glibc.sh
source server/packaging/static.sh

PROGRAMS=(ringbolt ringbolt-admin ringbolt-bench ringbolt-tuning)
OUT=$WORK/out
GIVEN_BIN_DIR=${BIN_DIR:-}

has() { command -v "$1" >/dev/null; }

same() { [ "$2" = "$3" ] || fail "$1: expected '$2', got '$3'"; } # same WHAT EXPECTED ACTUAL

quietly() { "$@" >"$WORK/output" 2>&1 || fail "$*: $(cat "$WORK/output")"; }

start_unit() { # start_unit ROOT PREFIX CONFIG: runs ExecStart, with paths in ROOT and our ports
    local root=$1 prefix=$2 config=$3 command
    read -r -a command < <(sed -n 's/^ExecStart=//p' "$root$prefix/lib/systemd/system/ringbolt.service")
    same ExecStart "$prefix/bin/ringbolt --config-file=$config" "${command[*]}"
    sed -i -e "s| /var/lib/| $root/var/lib/|" -e "s|unix:///run/|unix://$root/run/|" \
        -e "s|:2379\b|:$CLIENT_PORT|" -e "s|:2380\b|:$((CLIENT_PORT + 1))|" "$root$config"
    # systemd creates these two, for StateDirectory= and RuntimeDirectory=.
    install -d -m 0700 "$root/var/lib/ringbolt" "$root/run/ringbolt"
    command=("$root${command[0]}" "${command[1]/=/=$root}")
    : >"$WORK/log"
    # PATH holds the installed programs and nothing else: no protoc, no cargo.
    env -i -C / PATH="$root$prefix/bin" "${command[@]}" >>"$WORK/log" 2>&1 &
    SERVER_PID=$!
    (wait_for 30 "the installed server" ready_line "$WORK/log") || fail "$(tail -n 3 "$WORK/log")"
    ! grep 'unknown keys' "$WORK/log" || fail "the sample configuration has unknown keys"
}

get() { "$ETCDCTL" --endpoints="$1" get --print-value-only "$2"; } # get ENDPOINT KEY

check_service() { # check_service ROOT PREFIX CONFIG
    local root=$1 bin=$1$2/bin tcp=127.0.0.1:$CLIENT_PORT socket=unix://$1/run/ringbolt/client.sock
    start_unit "$@"
    same "put over TCP" OK "$("$ETCDCTL" --endpoints="$tcp" put by-tcp one)"
    same "put over the socket" OK "$("$ETCDCTL" --endpoints="$socket" put by-socket two)"
    MAINPID=$SERVER_PID sh -c "$(sed -n 's/^ExecReload=//p' "$root$2/lib/systemd/system/ringbolt.service")"
    same "get over the socket" one "$(get "$socket" by-tcp)"
    same "get over TCP" two "$(get "$tcp" by-socket)"
    same "mode of the socket" 600 "$(stat -c %a "${socket#unix://}")"
    quietly "$bin/ringbolt-bench" load --endpoint="$socket" --seconds=1
    stop_server
    [ -d "$root/var/lib/ringbolt/member/keyspaces/default" ] || fail "no data in the state directory"
}

check_docs() { # check_docs FOLDER: the manual is complete, and its links lead to installed files
    local page link
    same "the manual's pages" "$(ls docs/manual)" "$(ls "$1/manual")"
    while read -r page; do
        case $page in
            *.md) sed 's|\.\./CHANGELOG\.md|CHANGELOG.md|g' "$page" | diff - "$1/${page#docs/}" ;;
            *) cmp "$page" "$1/${page#docs/}" ;;
        esac
    done < <(find docs -type f)
    for page in "$1"/{,*/}*.md; do
        while read -r link; do
            [ -e "${page%/*}/$link" ] || fail "$page links to $link, which is not installed"
        done < <(grep -oP '\]\(\K[^):#]+(?=[)#])' "$page")
    done
}

check_files() { # check_files PREFIX_DIRECTORY ZSH_FOLDER
    local prefix=$1 program file
    same "programs" "${PROGRAMS[*]}" "$(cd "$prefix/bin" && echo *)"
    for program in "${PROGRAMS[@]}"; do
        quietly "$prefix/bin/$program" --version
        quietly readelf --sections --wide "$prefix/bin/$program"
        ! grep -q '\.debug_info' "$WORK/output" || fail "$program has debug information"
        for file in "man/man1/$program.1.gz" "bash-completion/completions/$program" \
            "zsh/$2/_$program" "fish/vendor_completions.d/$program.fish"; do
            [ -s "$prefix/share/$file" ] || fail "$prefix/share/$file is missing"
        done
    done
    cmp LICENSE "$prefix/share/doc/ringbolt/LICENSE"
    check_docs "$prefix/share/doc/ringbolt"
    diff -r server/packaging/helm "$prefix/share/ringbolt/helm"
    same "the chart's image" "$(sed -n 's/^ *image: .*://p' "$prefix/share/doc/ringbolt/examples/static-pod.yaml")" \
        "$(sed -n 's/^appVersion: //p' server/packaging/helm/ringbolt/Chart.yaml)"
    for file in alerts.yaml dashboard.json; do
        cmp "server/packaging/monitoring/$file" "$prefix/share/ringbolt/monitoring/$file"
    done
    for file in '^rustls 0\.' '^    aws-lc/LICENSE: text ' 'Permission is hereby granted'; do
        grep -q "$file" "$prefix/share/doc/ringbolt/THIRD-PARTY-NOTICES" || fail "the notices lack '$file'"
    done
    grep -q '^u ringbolt ' "$prefix/lib/sysusers.d/ringbolt.conf" || fail "no user is declared"
    grep -qx User=ringbolt "$prefix/lib/systemd/system/ringbolt.service" || fail "the unit has no user"
}

check_man_page() { # check_man_page PREFIX_DIRECTORY PROGRAM COMMAND...: against each --help
    local program=$1/bin/$2 page=$1/share/man/man1/$2.1.gz command flags flag
    shift 2
    # Minimal images have no man, or a script of that name that prints a notice.
    if has man && has groff; then
        LC_ALL=C MANWIDTH=80 man --warnings -l "$page" >"$WORK/page" 2>"$WORK/warnings"
        same "warnings about $page" "" "$(cat "$WORK/warnings")"
    else
        not_checked "how $(basename "$page") renders: sudo apt-get install man-db"
        gzip -dc "$page" | sed -e 's/\\-/-/g' -e 's/\\f[BIR]/ /g' >"$WORK/page"
    fi
    for command in "$@"; do
        flags=$("$program" ${command:+"$command"} --help 2>/dev/null |
            grep -oP '(^ +|^usage:.*? |\G(?!^).*?[ [])\K--[a-z][a-z0-9-]+(?=[ =]|$)') ||
            fail "$program $command --help names no flag"
        for flag in $flags; do
            grep -qE -- "^ +$flag( |=|\$)" "$WORK/page" || fail "$page has no entry for $flag"
        done
    done
}

bash_offers() { # bash_offers PREFIX_DIRECTORY WORD...: the completions of the last word
    bash -c 'source "$1/share/bash-completion/completions/$2"
        COMP_WORDS=("${@:2}") COMP_CWORD=$(($# - 2))
        read -r _ function < <(complete -p "$2" | grep -o -- "-F [^ ]*")
        "$function" "$2" "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        echo "${COMPREPLY[*]}"' bash "$@"
}

check_completions() { # check_completions PREFIX_DIRECTORY
    same "bash, a flag" --quota-backend-bytes "$(bash_offers "$1" ringbolt --quota)"
    same "bash, a value" "auto uring epoll" "$(bash_offers "$1" ringbolt --io-engine '')"
    same "bash, recover" --accept-loss "$(bash_offers "$1" ringbolt recover --acc)"
    same "bash, snapshot" --bump-revision "$(bash_offers "$1" ringbolt snapshot restore --bump)"
    same "bash, bench" --workload "$(bash_offers "$1" ringbolt-bench load --work)"
    same "bash, tuning" --directory "$(bash_offers "$1" ringbolt-tuning probe --dir)"
}

check_commands() { # check_commands SERVER: `man` and `completion` exist, but not as etcd
    local status=0
    quietly "$1" --help
    grep -q 'ringbolt completion bash' "$WORK/output" || fail "--help does not name completion"
    same "programs at the end of --help" 3 "$("$1" --help 2>/dev/null | tail -n 3 | grep -c '^  ringbolt-')"
    "$1" completion csh 2>"$WORK/output" || status=$?
    same "exit code for an unknown shell" 2 $status
    grep -q 'bash, zsh, fish' "$WORK/output" || fail "no shells are named: $(cat "$WORK/output")"
    ln -s "$1" "$WORK/etcd"
    ! "$WORK/etcd" man >"$WORK/output" 2>&1 || fail "etcd has a command man"
    grep -q 'is not a valid flag' "$WORK/output" || fail "etcd man: $(cat "$WORK/output")"
}

check_tarball() {
    local root=$WORK/tar prefix=/opt/ringbolt config=/opt/ringbolt/etc/ringbolt/ringbolt.yaml script
    tar -C "$WORK" -xf "$OUT"/*-"$(uname -m)".tar.gz
    script=$(echo "$WORK"/ringbolt-*/install.sh)
    ! DESTDIR=$root PREFIX='/a b' "$script" 2>/dev/null || fail "a prefix that breaks the unit is taken"
    quietly env DESTDIR="$root" PREFIX=$prefix "$script"
    check_files "$root$prefix" site-functions
    check_service "$root" $prefix $config
    check_man_page "$root$prefix" ringbolt '' recover
    check_man_page "$root$prefix" ringbolt-bench put range txn-put txn-mixed watch watch-latency lease-keepalive \
        kube compare load diff
    check_man_page "$root$prefix" ringbolt-admin
    check_man_page "$root$prefix" ringbolt-tuning probe advise plan check
    check_completions "$root$prefix"
    check_commands "$root$prefix/bin/ringbolt"
    quietly "$root$prefix/bin/ringbolt-tuning" probe --directory="$WORK"

    # Every commented setting of the sample works, and a second install keeps the edited file.
    sed -i -E 's/^#([a-z]|  -)/\1/' "$root$config"
    cp "$root$config" "$WORK/edited"
    quietly env DESTDIR="$root" PREFIX=$prefix "$script"
    cmp "$WORK/edited" "$root$config" || fail "a second install changed the configuration"
    start_unit "$root" $prefix $config
    same "a key after the second install" one "$(get "unix://$root/run/ringbolt/client.sock" by-tcp)"
    same "mode of the shared socket" 660 "$(stat -c %a "$root/run/ringbolt/client.sock")"
    same "put to the second keyspace" OK \
        "$("$ETCDCTL" --endpoints="unix://$root/run/ringbolt/events.sock" put a b)"
    stop_server
}

private_dpkg() { # private_dpkg ROOT ARGUMENT...: the maintainer scripts get ROOT as DPKG_ROOT
    # The empty root has no libc6; path-include overrides the excludes of minimal images.
    PATH=$PATH:/usr/sbin:/sbin quietly dpkg --root="$1" --log="$WORK/dpkg.log" --path-include='*' \
        --force-not-root --force-script-chrootless --force-depends "${@:2}"
}

check_deb() {
    local root=$WORK/deb config=/etc/ringbolt/ringbolt.yaml deb glibc
    deb=$(echo "$OUT"/*.deb)
    same Architecture "$(dpkg --print-architecture)" "$(dpkg-deb --field "$deb" Architecture)"
    same Maintainer "Ringbolt maintainers <$MAINTAINER_EMAIL>" "$(dpkg-deb --field "$deb" Maintainer)"
    same owners root/root "$(dpkg-deb --contents "$deb" | cut -d ' ' -f 2 | sort -u)"
    mkdir -p "$root"/var/lib/dpkg/{info,updates} "$root/etc"
    touch "$root/var/lib/dpkg/status" "$root"/etc/{passwd,group}
    private_dpkg "$root" --install "$deb"
    check_files "$root/usr" vendor-completions
    glibc=$(grep -aohE 'GLIBC_2\.[0-9.]+' "$root"/usr/bin/* | sort -V | tail -n 1)
    same Depends "libc6 (>= ${glibc#GLIBC_})" "$(dpkg-deb --field "$deb" Depends | cut -d , -f 1)"
    grep -q '^ringbolt:.*nologin$' "$root/etc/passwd" || fail "postinst created no user"
    same "mode of the data directory" 700 "$(stat -c %a "$root/var/lib/ringbolt")"
    [ ! -e "$root/etc/systemd" ] || fail "the service was enabled"
    check_service "$root" /usr $config

    CLIENT_PORT=$CLIENT_PORT bash tests/suites/package/services.sh "$root"

    cp "$root$config" "$WORK/edited"
    private_dpkg "$root" --install "$deb"
    cmp "$WORK/edited" "$root$config" || fail "an upgrade changed the configuration"

    find "$root/var/lib/ringbolt" -type f -exec cksum {} + >"$WORK/data"
    private_dpkg "$root" --purge ringbolt
    [ ! -e "$root/usr/bin/ringbolt" ] || fail "a purge left the program"
    [ ! -e "$root$config" ] || fail "a purge left the configuration"
    find "$root/var/lib/ringbolt" -type f -exec cksum {} + | cmp "$WORK/data" - ||
        fail "a purge changed the data"
}

if is_quick && [ -z "${BIN_DIR:-}" ]; then
    build_tools ringbolt-admin ringbolt-bench ringbolt-tuning
    export BIN_DIR=$WORK/programs
    mkdir "$BIN_DIR"
    ln -s "$BIN" "$BIN_DIR/ringbolt"
    ln -s "$PWD/$TOOLS"/ringbolt-{admin,bench,tuning} "$BIN_DIR"
    STATIC_SERVER=$(static_twin "$BIN" "$TOOLS") # see rustc.sh
    if [ -f "$STATIC_SERVER" ]; then export STATIC_SERVER; fi
fi
unset PREFIX SYSCONFDIR DESTDIR GUIDED
export MAINTAINER_EMAIL=suite@example.org
! is_quick || export GZIP_LEVEL=1 # unoptimized programs are large
OUT_DIR=$OUT bash server/packaging/build.sh
(cd "$OUT" && sha256sum --check --quiet SHA256SUMS)
check_tarball
echo "the tarball installs and serves"
check_glibc "$WORK"/ringbolt-*/bin/*
if has dpkg-deb && has dpkg; then
    check_deb
    echo "the .deb installs, serves, upgrades, and keeps its data at a purge"
else
    not_checked "the .deb: dpkg is missing"
fi
if compgen -G "$OUT/*.oci.tar" >/dev/null; then
    CLIENT_PORT=$CLIENT_PORT bash tests/suites/package/image.sh "$OUT"/*.oci.tar \
        "$WORK"/ringbolt-*/share/doc/ringbolt/examples/static-pod.yaml
    if is_quick; then bash tests/suites/package/without-go.sh; else bash tests/suites/package/without-go.sh "$OUT"; fi
else
    not_checked "the image: the licences of its libraries are not known"
fi
if compgen -G "$OUT/*-static.tar.gz" >/dev/null; then
    bash tests/suites/package/static.sh "$OUT"/*-static.tar.gz
    if compgen -G "$OUT/*.deb" >/dev/null; then bash tests/suites/package/release.sh "$OUT"; fi
elif [ -z "${OURS:-}$GIVEN_BIN_DIR" ] && has dpkg && [[ $(cc -print-file-name=libc.a) == /* ]]; then
    fail "no static tarball was built, although this machine has a static glibc"
else
    not_checked "the static tarball, the workflows and the assembly of a release: there is no static server"
fi
if ! is_quick; then
    OUT_DIR=$WORK/again bash server/packaging/build.sh >/dev/null
    diff "$OUT/SHA256SUMS" "$WORK/again/SHA256SUMS" || fail "a second run gives other packages"
    echo "a second run gives the same bytes"
    # Otherwise only a release would notice that the benchmark no longer takes these commands.
    tree=$(echo "$WORK"/ringbolt-*/bin)
    OURS=$tree/ringbolt BENCH=$tree/ringbolt-bench bash tests/suites/guided/training.sh || [ $? = 77 ]
fi
