#!/usr/bin/env bash
# Lints Rust with rustfmt and clippy, shell with shellcheck (except the scripts in lint/exempt.txt),
# Python with Ruff, JavaScript with ESLint and Go with go vet, and checks the types of the status
# page's script with tsc. The full tier adds the Java and Rust clients and the Go programs of the
# suites `envtest`, `kubestorage` and `tracing`, whose linters need long downloads and builds.
# It also checks that the manual has the sections that the tests run, and that each row of
# table.txt has its script.
set -euo pipefail
source tests/suites/lib.sh
source tests/lib/clients.sh
source tests/lib/manual.sh

# Each release of Rust has new lints, so they are errors only in the one that the tree names.
rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
if [[ $(rustc --version) != "rustc $rust."* ]]; then
    not_checked "Rust, whose lints must be silent in $rust: rustup run --install $rust ./x test lint"
elif ! { cargo fmt --version && clippy-driver --version; } >/dev/null 2>&1; then
    not_checked "Rust: rustup component add rustfmt clippy"
else
    cargo fmt --all --check
    # The quick build compiles with clippy, and Cargo repeats the warnings of what is already built.
    CARGO_BUILD_WARNINGS=deny test_cargo build --keep-going --bins --bench='*'
    CARGO_BUILD_WARNINGS=deny test_cargo test --no-run --lib --bins --test='*'
    echo "rustfmt and clippy: Rust"
fi

need shellcheck
check_manual_references
.ci/scheduled >/dev/null
for name in $(./x suites); do
    [ -f "tests/suites/$name.sh" ] || fail "tests/suites/table.txt has a row for $name, which has no script"
done

bash tests/suites/lint/shell.sh

if use_python lint; then
    git ls-files -z --cached --others --exclude-standard '*.py' |
        xargs -0 "$VENV/bin/ruff" check --no-cache --quiet --config tests/suites/lint/ruff.toml
    echo "Ruff: Python"
else
    not_checked "Python; $MISSING"
fi

if use_node; then
    env -C tests/suites/libraries/node "$NODE_PATH/.bin/eslint" --max-warnings=0
    echo "ESLint: tests/suites/libraries/node"
else
    not_checked "JavaScript; $MISSING"
fi

if use_page_tools; then
    "$NODE_PATH/.bin/eslint" --max-warnings=0 --config tests/suites/page/eslint.config.js server/src/api/web/page tests/suites/page
    "$NODE_PATH/.bin/tsc" --allowJs --checkJs --strict --noEmit --skipLibCheck --target es2022 \
        --moduleDetection force server/src/api/web/page/page.js
    echo "ESLint and tsc: the status page"
else
    not_checked "the status page's script; $MISSING"
fi

if ! is_quick; then
    if use_java; then
        maven checkstyle:check -Dsources="$PWD/tests/suites/libraries/java"
        echo "Checkstyle: tests/suites/libraries/java"
    else
        not_checked "Java; $MISSING"
    fi
    if use_rust; then
        rustfmt --check --edition 2024 tests/suites/libraries/rust/src/main.rs
        client_cargo clippy -- --deny warnings
        echo "Clippy: tests/suites/libraries/rust"
    else
        not_checked "the Rust client; $MISSING"
    fi
fi

need go
while IFS= read -r module; do
    if is_quick && [[ $module =~ ^tests/suites/(envtest|kubestorage|tracing)/ ]]; then continue; fi
    go -C "$(dirname "$module")" vet ./...
    echo "go vet: $(dirname "$module")"
done < <(git ls-files --cached --others --exclude-standard '*go.mod')
