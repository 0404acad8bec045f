#!/usr/bin/env bash
# Checks every state of tests/suites/model/shortcuts.pml within small bounds, and that Spin finds a
# violation when a rule is broken. It takes ten minutes and 4 GB of memory.
set -euo pipefail
source tests/suites/lib.sh
need spin gcc

MODEL=$PWD/tests/suites/model/shortcuts.pml

# check EXPECTED MEMBERS TERMS ENTRIES OLD NEW LOSSES [BUG]
check() (
    local defines=("MEMBERS=$2" "TERMS=$3" "ENTRIES=$4" "OLD=$5" "NEW=$6" "LOSSES=$7" "BUG=${8:-0}") found
    cd "$WORK"
    spin "${defines[@]/#/-D}" -a "$MODEL"
    gcc -w -O2 -DSAFETY -DNOREDUCE -DCOLLAPSE -o pan pan.c
    case $(./pan -n -E -w26 | tee output) in
        *'assertion violated (set>=needed)'*) found=stale-read ;;
        *'assertion violated (((shown'*) found=lost-write ;;
        *'Search not completed'* | *'depth too small'*) found=incomplete ;;
        *'errors: 0'*) found=safe ;;
        *) found=error ;;
    esac
    echo "${defines[*]}: $found, $(awk '/states, stored$/ { print $1 }' output) states"
    [ "$found" = "$1" ] || fail "expected $1: $(<output)"
)

check safe 3 2 2 7 3 0
check stale-read 3 2 2 7 3 0 READ_AT_COMMIT
check stale-read 4 2 1 7 7 0 ANY_PAIR_CONFIRMS
check stale-read 3 2 2 7 7 1 TRUST_LOST_LOG
check lost-write 3 2 2 7 7 0 ANNOUNCE_UNWRITTEN
check lost-write 3 3 2 7 7 0 COMMIT_IN_LATER_TERM
# A removal and a promotion with a lost log; a fourth voter; a longer log; a third term.
check safe 3 2 2 7 3 1
check safe 3 2 2 3 7 1
check safe 4 2 2 7 15 0
check safe 3 2 3 7 3 0
check safe 3 3 2 7 7 0
