#!/usr/bin/env bash
# The Go and pytest fixtures of docs/tools/dev.md work as they are printed there, on a snapshot that
# etcd has written. A test process that is killed leaves no store and no directory behind.
set -euo pipefail
source tests/suites/lib.sh
source tests/lib/clients.sh
source tests/lib/manual.sh
peers etcd

PROJECT=$WORK/project STORES=$WORK/stores
mkdir -p "$PROJECT/testdata" "$STORES" "$WORK/bin"
ln -s "$BIN" "$WORK/bin/ringbolt"
export PATH=$WORK/bin:$PATH

fixture() { manual_block ../tools/dev.md "$1" 1 "$2"; } # fixture HEADING LANGUAGE

stores_are_gone() { ! compgen -G "$STORES/ringbolt-*"; }

write_snapshot() {
    local url=http://127.0.0.1:$CLIENT_PORT peer=http://127.0.0.1:$((CLIENT_PORT + 1))
    "$PEERS_DIR/bin/etcd" --data-dir="$WORK/etcd" --listen-client-urls="$url" --advertise-client-urls="$url" \
        --listen-peer-urls="$peer" >"$WORK/etcd.log" 2>&1 &
    wait_for 30 etcd "$ETCDCTL" --endpoints="$url" put greeting hello
    "$ETCDCTL" --endpoints="$url" snapshot save "$PROJECT/testdata/seed.db" >/dev/null 2>&1
    kill $!
}

# The test prints a word before it kills itself, which proves that its store was running.
crashes_cleanly() { # crashes_cleanly COMMAND...
    fails_with 'crashing now' env -C "$PROJECT" TMPDIR="$STORES" timeout 120 "$@"
    wait_for 15 "the store of a killed test to end" stores_are_gone
}

check_go() {
    fixture Go go >"$PROJECT/store_test.go"
    [ -z "$(must gofmt -l "$PROJECT")" ] || fail "the Go fixture is not formatted"
    cp tests/go/go.{mod,sum} "$PROJECT"
    cat >"$PROJECT/crash_test.go" <<'GO'
package app

import (
	"syscall"
	"testing"
)

func TestCrash(t *testing.T) {
	startStore(t)
	println("crashing now")
	syscall.Kill(syscall.Getpid(), syscall.SIGKILL)
}
GO
    go -C "$PROJECT" test -vet=all -c -o tests .
    env -C "$PROJECT" TMPDIR="$STORES" ./tests -test.v -test.skip=Crash | tee "$WORK/go.log"
    grep -q '^--- PASS: TestGreeting' "$WORK/go.log" || fail "the Go test has not run"
    stores_are_gone || fail "the Go fixture has left its store behind"
    crashes_cleanly ./tests -test.run=Crash
}

check_pytest() {
    fixture pytest python >"$PROJECT/test_store.py"
    cat >"$PROJECT/test_crash.py" <<'PYTHON'
import os
import signal

from test_store import endpoint


def test_crash(endpoint):
    print("crashing now", flush=True)
    os.kill(os.getpid(), signal.SIGKILL)
PYTHON
    env -C "$PROJECT" TMPDIR="$STORES" "$VENV/bin/pytest" --quiet test_store.py | tee "$WORK/pytest.log"
    grep -q '^2 passed' "$WORK/pytest.log" || fail "the two Python tests have not run"
    stores_are_gone || fail "the pytest fixture has left its store behind"
    crashes_cleanly "$VENV/bin/pytest" --capture=no test_crash.py
}

write_snapshot
if has_needs go; then check_go; else not_checked "the Go fixture; $MISSING"; fi
if use_python fixtures; then check_pytest; else not_checked "the pytest fixture; $MISSING"; fi
