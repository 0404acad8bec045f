#!/usr/bin/env bash
# Puts the reports that results.sh has kept in $OUT into the pages, through tables.jq. Sourced.
# A page marks the place of the text NAME with the lines <!-- NAME --> and <!-- end -->.
# A text stays as it is until all its parts are measured, so each table names its commit, its
# machine and its release of etcd.

parts_of() { # parts_of NAME
    case $1 in
        headline) echo cluster ;;
        apiserver) echo apiserver-local apiserver-zones ;;
        failover) echo failover machines ;;
        written) echo cycles-similar cycles-random cycles-default first-minute ;;
        sizes) echo similar random small ;;
        *) echo "$1" ;;
    esac
}

is_measured() { # is_measured PART...
    local part
    for part; do [ -s "$OUT/$part.seconds" ] || return 1; done
}

write_tables() {
    compgen -G "$OUT/*.seconds" >/dev/null || fail "$OUT has no output; measure a part first, or set COMMIT"
    exec 9>"$OUT/lock" # parts may run at the same time
    flock 9
    fill_page docs/RESULTS.md
    fill_page README.md
    ! is_measured jobs || cp "$OUT/jobs.svg" docs
    echo "rewrote the tables; check the sentences around them: git diff README.md docs/RESULTS.md"
}

fill_page() { # fill_page PAGE
    local line name needed is_generated=''
    while IFS= read -r line; do
        [ "$line" != '<!-- end -->' ] || is_generated=''
        [ -n "$is_generated" ] || printf '%s\n' "$line"
        [[ $line != '<!-- end -->' && $line =~ ^'<!-- '([a-z-]+)' -->'$ ]] || continue
        name=${BASH_REMATCH[1]}
        read -ra needed <<<"$(parts_of "$name")"
        if is_measured "${needed[@]}"; then
            reports "${needed[@]}" | jq -rs --arg text "$name" --arg commit "$COMMIT" -f tests/suites/results/tables.jq
            echo
            is_generated=1
        else
            echo "$1: $name is not measured on $COMMIT, and stays as it is" >&2
        fi
    done <"$1" >"$WORK/page"
    cp "$WORK/page" "$1"
}

reports() { # reports PART...: each with its name, command line and duration, and the version of its client
    local part
    for part; do
        jq --arg part "$part" --arg line "$(cat "$OUT/$part.command")" --argjson took "$(cat "$OUT/$part.seconds")" \
            --arg client "$(cat "$OUT/$part.client" 2>/dev/null)" '. + {$part, $line, $took, $client}' "$OUT/$part.json"
    done
}
