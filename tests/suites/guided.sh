#!/usr/bin/env bash
# The server as it is best installed: built twice, the second time laid out by what the first one did
# under load. Gives target/guided/ringbolt, in a quarter of an hour on two cores.
set -euo pipefail
source tests/suites/lib.sh

PLACE=$PWD/target/guided
HOST=$(rustc -vV | sed -n 's/^host: //p')
profdata() { find "$(rustc --print sysroot)/lib/rustlib/$HOST/bin" -name llvm-profdata; }

# Named, the target keeps the flags from macros and build scripts.
build() { RUSTFLAGS=$1 cargo build -q --locked --profile server --bin ringbolt --target "$HOST" --target-dir "$PLACE/$2"; }

[ -n "$(profdata)" ] || rustup component add llvm-tools || true
[ -n "$(profdata)" ] || fail "llvm-profdata is missing: rustup component add llvm-tools"
peers etcd
cargo build -q --locked --release --workspace --bin ringbolt-bench
rm -rf "$PLACE/counts"
build "-Cprofile-generate=$PLACE/counts --cfg profiled" counting
echo "running what it will be good at"
# Everything that is measured, small: what never ran would be laid aside as cold.
target/release/ringbolt-bench compare --etcd "$PEERS_DIR/bin/etcd" --ours "$PLACE/counting/$HOST/server/ringbolt" \
    --directory "$WORK" --rounds 1 --seconds 1 --keys 100000 --leases 5000 --revisions 100000 --connections 500
"$(profdata)" merge -sparse -o "$PLACE/profile" "$PLACE"/counts/*.profraw
build "-Cprofile-use=$PLACE/profile" build
install "$PLACE/build/$HOST/server/ringbolt" "$PLACE/ringbolt"
echo "$PLACE/ringbolt"
