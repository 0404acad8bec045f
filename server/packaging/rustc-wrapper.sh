#!/usr/bin/env bash
# A wrapper for Cargo, which has the server linked by link-twice.sh: rustc-wrapper.sh RUSTC ARGUMENT...
# Cargo's own setting for the linker would compile all libraries again.
set -euo pipefail

[[ " $* " == *' --crate-name ringbolt '*' --crate-type bin '* ]] || exec "$@"

export REAL_LINKER=cc
for argument in "$@"; do
    case $argument in linker=* | -Clinker=*) REAL_LINKER=${argument#*=} ;; esac
done
exec "$@" -C "linker=$(dirname "$(realpath "${BASH_SOURCE[0]}")")/link-twice.sh"
