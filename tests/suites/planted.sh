#!/usr/bin/env bash
# Mistakes planted in the engine, one at a time: the simulation must find each. The table says by
# which checker, after how many seeds, and what it said. The program is one of its own: no other
# build holds a mistake. A mark that every build with mistakes carries is in it, and must not be in
# the released one.
set -euo pipefail
mark="this program holds planted mistakes"
cargo build -q --locked --release --workspace --bin planted --features tests/planted
for program in target/release/planted target/server/ringbolt; do
    if [ ! -f "$program" ]; then
        echo "there is no $program: ./x builds it"
        exit 1
    fi
done
if ! grep -aqF "$mark" target/release/planted; then
    echo "target/release/planted does not carry the mark: nothing can be said of the released build"
    exit 1
fi
if grep -aqF "$mark" target/server/ringbolt; then
    echo "the released build holds planted mistakes"
    exit 1
fi
target/release/planted --seeds "${PLANTED_SEEDS:-600}"
