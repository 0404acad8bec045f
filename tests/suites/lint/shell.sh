#!/usr/bin/env bash
# The part of the suite `lint` that runs shellcheck, on all scripts but those in exempt.txt.
# A pass holds until a script or shellcheck changes, so CI can run this while the compiler leaves a core idle.
set -euo pipefail

PASSED=target/shellcheck.passed

files() { git ls-files --cached --others --exclude-standard "$@"; }

fingerprint() { # also of the scripts that are only sourced
    local file
    shellcheck --version
    echo "${SHELLCHECK_OPTS:-}"
    sha256sum "${scripts[@]}"
    files '*.sh' '*shellcheckrc' | while IFS= read -r file; do
        [ ! -f "$file" ] || sha256sum "$file"
    done
}

scripts=()
while IFS= read -r file; do
    if [ -f "$file" ] && IFS= read -r -n 200 line <"$file" && [[ $line =~ ^#!.*[/\ ](ba)?sh$ ]]; then
        scripts+=("$file")
    fi
done < <(files | grep -vxFf tests/suites/lint/exempt.txt)
[ ${#scripts[@]} -gt 0 ] || { echo "no shell script was found: is this a git checkout?" >&2; exit 1; }

current=$(fingerprint)
if [ ! -e $PASSED ] || [ "$(<$PASSED)" != "$current" ]; then
    printf '%s\0' "${scripts[@]}" | xargs -0 -n 4 -P 2 shellcheck --external-sources
    mkdir -p target
    echo "$current" >$PASSED
fi
echo "shellcheck: ${#scripts[@]} scripts"
