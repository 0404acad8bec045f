#!/usr/bin/env bash
# Lets the full tier resume: keeps the result of each suite for one commit. Sourced by x.sh.

KEPT='' # the folder of the kept results; empty if this run keeps none
KEPT_COMMIT=''

clean_commit() { [ -z "$(git status --porcelain 2>&1)" ] && git rev-parse --short=8 HEAD; }

is_tree_unchanged() { [ "$(clean_commit)" = "$KEPT_COMMIT" ]; }

# A variable can shorten a suite or name another server, so a result holds only for the same values.
suite_settings() {
    local name
    git grep -ohE '(\$\{|var\(")[A-Z][A-Z0-9_]*(:[-+]|")' -- tests | tr -cd 'A-Z0-9_\n' | LC_ALL=C sort -u |
        while read -r name; do
            [[ $name == @(TIER|X_CALLER) ]] || ! printenv "$name" >/dev/null || echo "$name=${!name}"
        done
}

find_kept_results() { # sets KEPT
    local settings passed
    if ! KEPT_COMMIT=$(clean_commit); then
        echo "This run cannot be resumed, because the tree is not a clean checkout; see git status."
        return
    fi
    settings=$(suite_settings)
    KEPT=$RESULTS/all-$KEPT_COMMIT-$(cksum <<<"$settings" | cut -d' ' -f1)
    mkdir -p "$KEPT"
    echo "commit $KEPT_COMMIT, with ${settings//$'\n'/, }"
    passed=$(find "$KEPT" -name '*.status' | wc -l)
    [ "$passed" = 0 ] || echo "Suites that have passed and do not run again: $passed. To start over: rm -r ${KEPT@Q}"
}

check_built_commit() {
    [ -n "$KEPT" ] && ! is_tree_unchanged || return 0
    echo "This run cannot be resumed, because the tree changed during the build."
    KEPT=''
}

restore_result() { # restore_result NAME: false if the suite must run
    [ -n "$KEPT" ] && [ -s "$KEPT/$1.status" ] && cp "$KEPT/$1.log" "$RESULTS" && cp "$KEPT/$1.status" "$STATUSES"
}

keep_result() { # keep_result NAME EXIT_CODE
    [ -n "$KEPT" ] && is_tree_unchanged || return 0
    case $2 in
        0) cp "$RESULTS/$1.log" "$STATUSES/$1.status" "$KEPT" ;;
        77) ;;
        *) cp "$RESULTS/$1.log" "$KEPT/$1.failed-$EPOCHSECONDS.log" ;;
    esac
}

# A suite that passes only at a later attempt must not look like one that never failed.
list_failed_attempts() { # list_failed_attempts NAME
    [ -z "$KEPT" ] || find "$KEPT" -name "$1.failed-*.log" -printf '    failed before: %p\n'
}

report_commit() {
    [ -n "$KEPT" ] || return 0
    if is_tree_unchanged; then
        echo "commit $KEPT_COMMIT"
    else
        echo "The tree changed during the run, so these results are not those of one commit."
    fi
}
