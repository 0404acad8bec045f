#!/usr/bin/env bash
# Builds the server with profile-guided optimization, as target/guided/ringbolt. The first build
# counts which code runs under the loads of training.sh, and the second is optimized by those counts.
# BENCH names a ringbolt-bench that is already built. Exits with 77 if this machine cannot train.
set -euo pipefail
source tests/suites/lib.sh
need openssl

PLACE=$PWD/target/guided
HOST=$("${RUSTC:-rustc}" -vV | sed -n 's/^host: //p')
# The format of the counts belongs to the compiler's own version of LLVM.
PROFDATA=$("${RUSTC:-rustc}" --print sysroot)/lib/rustlib/$HOST/bin/llvm-profdata

# The counts are matched by symbol names, so both builds need the same command. It is that of
# server/packaging/build.sh, whose wrapper also links the static server. With --target, the flags do
# not apply to macros and build scripts.
build() { # build FOLDER RUSTFLAGS
    PATH=$PATH:$PWD/server/packaging RUSTC_WORKSPACE_WRAPPER=rustc-wrapper.sh RUSTFLAGS="${RUSTFLAGS:-} $2" \
        cargo build -q --release --locked --workspace --bin=ringbolt --target "$HOST" --target-dir "$PLACE/$1"
}

train() { OURS=$1 bash tests/suites/guided/training.sh; } # train SERVER

[[ $PLACE != *[[:space:]]* ]] || skip "RUSTFLAGS cannot name a path with a space: $PLACE"
[ -x "$PROFDATA" ] || rustup component add llvm-tools || true
[ -x "$PROFDATA" ] || skip "llvm-profdata is missing: rustup component add llvm-tools"
if [ -z "${BENCH:-}" ]; then
    cargo build -q --release --locked --workspace --bin=ringbolt-bench --target-dir target
    export BENCH=$PWD/target/release/ringbolt-bench
fi

rm -rf "$PLACE"/{counts,build,ringbolt}
echo "guided: building a server that counts what it runs"
build counting "-Cprofile-generate=$PLACE/counts --cfg profiled"
train "$PLACE/counting/$HOST/release/ringbolt"
"$PROFDATA" merge -sparse -o "$PLACE/profile" "$PLACE"/counts/*.profraw

echo "guided: building the server from those counts"
build build "-Cprofile-use=$PLACE/profile"
# No suite has run this machine code, so it must at least serve the same loads without an error.
train "$PLACE/build/$HOST/release/ringbolt"
install "$PLACE/build/$HOST/release/ringbolt" "$PLACE/ringbolt"
echo "$PLACE/ringbolt"
