#!/usr/bin/env bash
# Lints the shell scripts with shellcheck and the Go packages with go vet. The scripts listed in
# lint-exempt.txt are left out.
set -euo pipefail
source tests/suites/lib.sh
need shellcheck

scripts=()
while IFS= read -r file; do
    if [ -f "$file" ] && head -n 1 "$file" | grep -qaE '^#!.*[/ ](ba)?sh$'; then
        scripts+=("$file")
    fi
done < <(git ls-files --cached --others --exclude-standard | grep -vxFf tests/suites/lint-exempt.txt)
[ ${#scripts[@]} -gt 0 ] || fail "no shell script was found: is this a git checkout?"
shellcheck --external-sources "${scripts[@]}"
echo "shellcheck: ${#scripts[@]} scripts"

use_go || exit 77
while IFS= read -r module; do
    (cd "$(dirname "$module")" && go vet ./...)
    echo "go vet: $(dirname "$module")"
done < <(git ls-files --cached --others --exclude-standard '*go.mod')
