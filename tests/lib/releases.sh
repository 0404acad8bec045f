#!/usr/bin/env bash
# Builds the servers and the packages of earlier releases from the git history.

# shellcheck disable=SC2034 # for the suites
declare -A COMMIT_OF=([0.1.0]=0ca2a47 [0.2.0]=5cf7235 [0.3.0]=adc0632 [0.4.0]=0016f2f [0.5.0]=bc0564b)

# A release's tree stays here, so that its server and its package share one build.
RELEASES=$PWD/target/releases

find_old_server() { # find_old_server COMMIT: sets OLD_SERVER, unless it is set
    [ -n "${OLD_SERVER:-}" ] || build_old_server "$1"
    OLD_SERVER=$(realpath "$OLD_SERVER")
}

build_old_server() { # unoptimized, which is much quicker to build
    OLD_SERVER=$PEERS_DIR/bin/ringbolt-$1
    [ ! -x "$OLD_SERVER" ] || return 0
    build_release "$1" "set OLD_SERVER" ringbolt
    install "$RELEASES/$1/target/debug/ringbolt" "$OLD_SERVER.part"
    mv "$OLD_SERVER.part" "$OLD_SERVER"
}

copy_old_deb() { # copy_old_deb COMMIT FILE
    local cached=$PEERS_DIR/ringbolt-$1.deb
    [ -f "$cached" ] || build_old_deb "$1" "$cached"
    cp "$cached" "$2"
}

build_old_deb() { # build_old_deb COMMIT FILE: unoptimized, by that commit's packaging
    local tree=$RELEASES/$1
    build_release "$1" "put its package at $2" ringbolt{,-admin,-bench,-tuning}
    # The old script also builds an image, which is not used. PEERS_DIR keeps it from replacing the cached
    # etcdctl with an older one, and LIBRARY_LICENSES from failing if no package owns the compiler's libgcc.
    GIT_CEILING_DIRECTORIES=$RELEASES BIN_DIR=$tree/target/debug OUT_DIR=$WORK/old-$1 GZIP_LEVEL=1 \
        PEERS_DIR=/dev/null LIBRARY_LICENSES=/usr/share/common-licenses \
        MAINTAINER_EMAIL=suite@example.org bash "$tree/server/packaging/build.sh" &>"$WORK/old-$1.log" ||
        fail "packaging $1: $(tail "$WORK/old-$1.log")"
    install -D -m 0644 "$WORK/old-$1"/*.deb "$2.part"
    mv "$2.part" "$2"
}

build_release() { # build_release COMMIT ADVICE PROGRAM...: the advice avoids the build
    local programs=("${@:3}")
    need git cargo
    git cat-file -e "$1^{commit}" 2>/dev/null ||
        skip "this checkout lacks commit $1: git fetch --unshallow, or $2"
    mkdir -p "$RELEASES/$1"
    git archive "$1" | tar -x -C "$RELEASES/$1"
    # Earlier releases make some lints errors, and today's compiler finds more than theirs did.
    env -C "$RELEASES/$1" CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false RUSTFLAGS=--cap-lints=allow \
        cargo build --quiet --locked --workspace --target-dir target "${programs[@]/#/--bin=}"
}
