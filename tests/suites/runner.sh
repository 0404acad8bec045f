#!/usr/bin/env bash
# `./x test all` resumes by suite, and only for the same commit and settings. It runs in a copy of
# the runner that builds nothing, and whose suites only note that they ran.
set -euo pipefail
source tests/suites/lib.sh
need git

TREE=$WORK/tree
COUNT=$(./x suites | wc -l)

commit() { git -C "$TREE" -c user.name=suite -c user.email=suite@example.org commit -qam change --no-gpg-sign -n; }

make_tree() {
    local name
    mkdir -p "$TREE/target/release" "$WORK"/{path,actions}
    cp --parents x Cargo.toml .gitignore tests/suites/{x.sh,needs.sh,table.txt} \
        tests/lib/{table,tier,lanes,resume}.sh "$TREE"
    echo 'is_installed() { true; }; has_toolchain() { true; }' >>"$TREE/tests/suites/needs.sh"
    touch "$TREE"/tests/suites/peers.sh "$TREE"/target/release/{ringbolt,ringbolt-admin}
    printf '#!/bin/sh\necho cargo 999.0\n' | install /dev/stdin "$WORK/path/cargo"
    for name in $(./x suites); do
        echo "echo $name \${LENGTH:-} >>${WORK@Q}/ran; source ${WORK@Q}/actions/$name" >"$TREE/tests/suites/$name.sh"
        : >"$WORK/actions/$name"
    done
    git init -q "$TREE"
    git -C "$TREE" add .
    commit
}

start_tier() { # start_tier [VARIABLE=VALUE]: in its own process group, as in a terminal
    : >"$WORK/ran"
    setsid env -i --default-signal HOME="$WORK" PATH="$WORK/path:$PATH" "$@" "$TREE/x" test all >"$WORK/output" 2>&1 &
    TIER_PID=$!
}

expect_end() { # expect_end EXIT_CODE SUITES_THAT_RAN [PATTERN...]
    local status=0 pattern FAILURE_LOG=$WORK/output
    wait $TIER_PID || status=$?
    [ $status = "$1" ] || fail "the tier has ended with $status, not $1"
    [ "$(wc -l <"$WORK/ran")" = "$2" ] || fail "$2 suites should run, but these did: $(xargs <"$WORK/ran")"
    for pattern in "${@:3}"; do grep -q "$pattern" "$WORK/output" || fail "the output lacks '$pattern'"; done
}

make_tree
echo 'exit 1' | tee "$WORK"/actions/{sim,planted} >/dev/null
echo 'exit 77' >"$WORK/actions/guest"
echo 'echo not checked: a part' >"$WORK/actions/audit"
start_tier
expect_end 1 "$COUNT" "^$((COUNT - 3)) passed, 2 failed, 1 skipped"

# `planted` follows `sim` in a lane, and `guest` follows all lanes.
echo "trap 'exit 0' INT TERM; echo \$\$ >${WORK@Q}/pid; sleep 600" >"$WORK/actions/sim"
for signal in 'INT -- -' 'TERM ' 'HUP '; do
    rm -f "$WORK/pid"
    start_tier
    wait_for 60 "the suite to start" test -s "$WORK/pid"
    # shellcheck disable=SC2086 # to the group, as by Ctrl-C, or to the runner alone
    kill -$signal$TIER_PID
    expect_end 130 1
    ! kill -0 "$(<"$WORK/pid")" 2>/dev/null || fail "the suite outlives the runner"
done
echo "an interruption ends the running suite, and starts no other"

truncate -s 0 "$WORK"/actions/*
rm "$TREE"/target/results/*.log
start_tier
expect_end 0 3 "^$COUNT passed, 0 failed, 0 skipped" 'failed before: .*/sim.failed' 'not checked: a part'
echo "only the suites that have not passed run again"

echo "kill -KILL \$PPID" >"$WORK/actions/sim"
start_tier LENGTH=1
expect_end 1 $((COUNT - 1)) LENGTH=1 "^$((COUNT - 2)) passed, 2 failed"
: >"$WORK/actions/sim"
echo "the suites of a lane that is killed count as failed"

echo >>"$TREE/Cargo.toml"
start_tier
expect_end 0 "$COUNT" 'cannot be resumed'
commit
echo 'echo >>Cargo.toml' >"$WORK/actions/figures"
start_tier
expect_end 0 "$COUNT" 'The tree changed'
git -C "$TREE" checkout -q .
start_tier
expect_end 0 1
echo "no result holds for another setting, another commit or a changed tree"
