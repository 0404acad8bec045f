#!/usr/bin/env bash
# The packages in Cargo.lock follow deny.toml: their licences and sources are allowed, none is banned,
# and none is yanked or has an advisory without an exception. The last two need RustSec's database.
set -euo pipefail
source tests/suites/lib.sh
source tests/lib/conda.sh

export PATH=$PATH:$PEERS_DIR/cargo-deny/bin
command -v cargo-deny >/dev/null || from_conda cargo-deny cargo-deny 'cargo-deny>=0.19'

cargo-deny --locked check licenses bans sources
if timeout 120 cargo-deny --locked fetch db; then
    cargo-deny --locked check advisories
else
    not_checked "advisories and yanked packages, because RustSec's database cannot be fetched"
fi
