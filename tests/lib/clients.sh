#!/usr/bin/env bash
# Installs third-party clients and linters from their registries into $CLIENTS, outside the checkout.
# Sourced after lib.sh. If a toolchain is missing, a use_… function sets MISSING and returns 1.

CLIENTS=$PEERS_DIR/clients

# cached NAME INSTALLER FILE...: runs the installer in $CLIENTS/NAME on copies of these files, unless
# it has done so for the same contents.
cached() {
    local directory=$CLIENTS/$1 installer=$2 sums
    shift 2
    sums=$(sha256sum "$@")
    [ "$sums" != "$(cat "$directory/installed" 2>/dev/null)" ] || return 0
    rm -rf "$directory"
    mkdir -p "$directory"
    cp "$@" "$directory"
    (cd "$directory" && "$installer") || fail "installing $1"
    echo "$sums" >"$directory/installed"
}

install_python() {
    "$PYTHON" -m venv venv &&
        venv/bin/pip install --quiet --disable-pip-version-check --requirement ./*.txt
}

use_python() { # use_python SUITE: sets VENV to an environment with the packages of its requirements.txt
    has_needs python3 || return
    PYTHON=$(python_program) cached "python-$1" install_python "tests/suites/$1/requirements.txt" .python-version
    # shellcheck disable=SC2034 # for the caller
    VENV=$CLIENTS/python-$1/venv
}

install_node() { npm ci --ignore-scripts --no-audit --no-fund --loglevel=error; }

use_node() {
    has_needs node npm || return
    cached node install_node tests/suites/libraries/node/package{,-lock}.json
    export NODE_PATH=$CLIENTS/node/node_modules
}

use_page_tools() { # the status page's browser driver, linter and type checker
    has_needs node npm || return
    cached page install_node tests/suites/page/package{,-lock}.json
    export NODE_PATH=$CLIENTS/page/node_modules
}

maven() { # its output is shown only on failure; --quiet would hide Checkstyle's findings
    mvn --batch-mode --no-transfer-progress --file "$CLIENTS/java/pom.xml" "$@" >"$WORK/maven.log" 2>&1 ||
        fail "mvn $*: $(cat "$WORK/maven.log")"
}

install_java() { maven dependency:copy-dependencies -DoutputDirectory=jars; }

use_java() {
    has_needs java mvn || return
    cached java install_java tests/suites/libraries/java/pom.xml
    export CLASSPATH="$CLIENTS/java/jars/*"
}

use_rust() { has_needs cargo cc protoc descriptor.proto; }

client_cargo() { # client_cargo COMMAND [ARGUMENT...]: on the Rust client of the suite `libraries`
    CARGO_TARGET_DIR=$CLIENTS/rust/target \
        cargo "$1" --quiet --locked --manifest-path tests/suites/libraries/rust/Cargo.toml "${@:2}"
}
