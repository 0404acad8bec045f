#!/usr/bin/env bash
# Compiles our own crates in the quick build: rustc.sh RUSTC ARGUMENT...
# A Cargo profile cannot tell a library from its tests, and this can:
# - Tests are not optimized, which would take longer than running them. They link the optimized libraries.
# - Clippy compiles all else but the programs and the optimized libraries, whose code it sees with
#   their unit tests. `cargo clippy` would go through every dependency again.
# The server is also linked statically, as in a release, so that the suite `package` can test that.
set -euo pipefail

command=("$1")
! clippy-driver --version >/dev/null 2>&1 || command=(clippy-driver "$1")
case " $* " in
    *' opt-level='*' --test '*) exec "${command[@]}" -C debug-assertions=off "${@:2}" -C opt-level=0 ;;
    *' --crate-name ringbolt '*' --crate-type bin '*) exec "${0%/*}/../../server/packaging/rustc-wrapper.sh" "$@" ;;
    *' --crate-name ringbolt'*' --crate-type bin '* | *' --crate-type lib '*' opt-level='*) exec "$@" ;;
    *) exec "${command[@]}" "${@:2}" ;;
esac
