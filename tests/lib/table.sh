#!/usr/bin/env bash
# Reads tests/suites/table.txt into SUITES, and into one array for each column. Sourced.
# shellcheck disable=SC2034 # for the caller

SUITES=()
declare -A TIER_OF QUICK_LANE_OF FULL_LANE_OF GROUP_OF NEEDS_OF

read_table() {
    local name tier quick full group needs lane='(-|[a-z][0-9]+)'
    while read -r name tier quick full group needs; do
        if [[ -v TIER_OF[$name] || ! "$tier $quick $full $group" =~ ^(full\ -|(basic|ci)\ $lane)\ $lane\ [a-z0-9]+$ ]]; then
            echo "tests/suites/table.txt: the row of $name is there twice, or does not fit the columns" >&2
            exit 2
        fi
        SUITES+=("$name")
        TIER_OF[$name]=$tier QUICK_LANE_OF[$name]=$quick FULL_LANE_OF[$name]=$full
        GROUP_OF[$name]=$group NEEDS_OF[$name]=$needs
    done < <(grep '^[^#]' tests/suites/table.txt)
}

suites_with() { # suites_with COLUMN VALUE: in the order of the rows
    local -n column=$1
    local name
    for name in "${SUITES[@]}"; do
        [ "${column[$name]}" != "$2" ] || echo "$name"
    done
}

read_table
