#!/usr/bin/env bash
# The unit tests of the three tools and the test programs, and the examples in doc comments.
# In the quick tier, also that `./x run` and the tools' commands run the tested build.
set -euo pipefail
source tests/lib/cargo.sh
run_cargo_tests --bins
test_cargo test --doc

is_quick || exit 0 # these commands would replace the release build in target/server
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
for command in run admin tuning; do
    if ! output=$(X_PROFILE=quick ./x $command --version 2>&1) || [[ $output != *Finished*"$version"* || $output == *Compiling* ]]; then
        echo "./x $command --version should print $version and compile nothing: $output" >&2
        exit 1
    fi
done
