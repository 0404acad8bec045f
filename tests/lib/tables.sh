#!/usr/bin/env bash
# Turns the output that results.sh has kept in $OUT into Markdown. Sourced.
# A page marks the place of the text NAME with the lines <!-- NAME --> and <!-- end -->.
# A text whose part has no output stays as it is, so each table names its commit.

write_tables() {
    compgen -G "$OUT/*.txt" >/dev/null || fail "$OUT has no output; measure a part first, or set COMMIT"
    fill_page docs/RESULTS.md
    fill_page README.md
    ! is_measured sustained || cp "$OUT/sustained.svg" docs/speed.svg
    ! is_measured tail || cp "$OUT/tail.svg" docs/tail.svg
    echo "rewrote the tables; check the sentences around them: git diff README.md docs/RESULTS.md"
}

is_measured() { # is_measured NAME: its part has run to its end
    case $1 in
        machine | headline) is_measured sustained ;;
        *) grep -qs '^steal time: ' "$OUT/$1.txt" ;;
    esac
}

fill_page() { # fill_page PAGE
    local line name is_generated=''
    while IFS= read -r line; do
        [ "$line" != '<!-- end -->' ] || is_generated=''
        [ -n "$is_generated" ] || printf '%s\n' "$line"
        [[ $line != '<!-- end -->' && $line =~ ^'<!-- '([a-z_]+)' -->'$ ]] || continue
        name=${BASH_REMATCH[1]}
        if is_measured "$name"; then
            "text_$name"
            echo
            is_generated=1
        else
            echo "$1: $name is not measured on $COMMIT, and stays as it is" >&2
        fi
    done <"$1" >"$WORK/page"
    cp "$WORK/page" "$1"
}

text_machine() {
    jq -r '.machine as $it | "Measured beside etcd \(.runs[0].version), on \($it.cores) cores"
        + " (\($it.cpu)) with \($it.ram_bytes / pow(2; 30) | round) GiB and \($it.kernel | split(".")[:2] | join("."))."' \
        "$OUT/sustained.json"
}

text_headline() { kube_table sustained 'writes/s' 'write p99'; }

text_sustained() {
    command_of sustained
    kube_table sustained 'writes/s' nodes 'write p50' 'write p99' 'slowest write' 'watch lag p99' 'list p50' \
        'CPU per write' 'peak RSS' 'peak data directory'
}

text_large_cluster() {
    command_of large_cluster
    kube_table large_cluster 'write p50' 'write p99' 'slowest write' 'watch lag p99' 'list p50' CPU 'peak RSS' \
        'peak data directory'
}

text_tail() { tail_table tail; }

text_tail_random() { tail_table tail_random; }

text_tail_cluster() { tail_table tail_cluster; }

text_tail_large() { tail_table tail_large; }

text_three_members() { fixed_table three_members 'without a write, median|10 KB.*calls/s|put, 1 client: p50|until caught up'; }

text_one_member() {
    fixed_table one_member '^(put|get), 1 client, Unix: p50 µs|^(update|get), 100 × 1, TCP: calls/s|^large store: resident|^restart'
}

text_large_values() { fixed_table large_values '10 KB.*calls/s'; }

text_tls() { fixed_table tls '100 × 1: calls/s'; }

text_capacity() {
    command_of capacity
    awk '/ keys, dbSize / { printf "| keys | dbSize, GB | data directory, GB | peak RSS, GB | restart after `kill -9`, s |\n" \
            "|---|---|---|---|---|\n| %d | %.1f | %.1f ", $1, $4 / 1e9, $6 / 1e9 }
        /^m1 after the fill/ { printf "| %.1f ", $(NF - 1) }
        /^restart after/ { printf "| %.1f |\n", $(NF - 1) / 1000 }' "$OUT/capacity.txt"
}

text_soak() {
    command_of soak
    printf '| check | verdict |\n|---|---|\n'
    sed -n -e 's/^\(passed\|skipped\): \(.*\)/| \2 | \1 |/p' -e 's/^FAILED: \(.*\)/| \1 | **failed** |/p' "$OUT/soak.txt"
}

command_of() {
    printf '%s\n' '```sh' "# commit $COMMIT, $(tail -n 1 "$OUT/$1.txt")" "$(cat "$OUT/$1.command")" '```' ''
}

kube_table() { # kube_table PART ROW...: one column for each of the part's two runs
    jq -r --args '
        def figure($name): first(.figures[] | select(.name == $name));
        def ms($operation; $statistic): first(.operations[] | select(.name == $operation))
            | {value: (.latency_us[$statistic] / 1000), unit: "ms"};
        def gb($name): {value: (figure($name).value / 1000), unit: "GB"};
        def cell($row):
            if $row == "writes/s" then figure("sustained load") | .unit = null
            elif $row == "nodes" then figure("cluster size") | .unit = null
            elif $row == "slowest write" then ms("write"; "max")
            elif $row | startswith("CPU") then figure("server " + $row)
            elif $row | startswith("peak") then gb($row + " of a member")
            else ($row | capture("(?<name>.*) (?<statistic>p[0-9]+)")) as $it | ms($it.name; $it.statistic) end;
        def rounded: if . >= 100 then round elif . >= 1 then (. * 10 | round) / 10 else (. * 100 | round) / 100 end;
        def text: (if .is_lower_bound then "≥ " else "" end) + (.value | rounded | tostring);
        if any(.runs[]; .error) then error("a run has ended early: \([.runs[].error | values])") else . end
        | (.runs | sort_by(.baseline != null)) as $runs
        | "| measure | etcd | Ringbolt | ratio |", "|---|---|---|---|",
          ($ARGS.positional[] as $row | ($runs | map(cell($row))) as [$etcd, $ours]
            | ((if $etcd.is_lower_bound then "≤ " else "" end) + ($ours.value / $etcd.value | rounded | tostring)) as $ratio
            | "| \([$row, $etcd.unit | values] | join(", ")) | \($etcd | text) | \($ours | text) | \($ratio) |")
    ' "${@:2}" <"$OUT/$1.json"
}

tail_table() { # tail_table PART: a row for each job, with a column for each server
    command_of "$1"
    sed 's/ us / µs /g; s/ x / × /' "$OUT/$1.txt" | awk -F ' *[|] *' '
        NF != 13 || $2 == "job" { next }
        $2 != job { job = $2; jobs[++count] = job }
        { sub(/,.*/, "", $3); if (!seen[$3]++) servers[++columns] = $3 }
        { cells[job, $3] = $5 " / " $6 " / " $4 ($9 > 0 ? "; elections: " $9 : "") }
        $3 == "Ringbolt" { ours[job] = $7 " | " $10 " | " $11 " | " ($12 == "-" ? "-" : "**" $12 "**") }
        END {
            print "The column of a server shows put p99 / slowest put / job duration. The last four columns describe Ringbolt.\n"
            for (at = 1; at <= columns; at++) { names = names servers[at] " | "; rule = rule "---|" }
            print "| job | " names "get p99 | longest pass | put p99 and its target | missed |\n|---|---|---|---|---|" rule
            for (row = 1; row <= count; row++) {
                printf "| %s | ", jobs[row]
                for (at = 1; at <= columns; at++) printf "%s | ", cells[jobs[row], servers[at]]
                print ours[jobs[row]] " |"
            }
        }'
}

fixed_table() { # fixed_table PART PATTERN: the rows that match it, and every row that misses its target
    command_of "$1"
    sed -n -e 's/^│ \(.*[^ ]\) *│$/\1/p' "$OUT/$1.txt" | sed 's/ *┆ */\t/g' | awk -F '\t' -v pattern="$2" '
        BEGIN { print "| measure | etcd | Ringbolt | ratio (range) | target |\n|---|---|---|---|---|" }
        NF < 7 || $1 == "measure" { next }
        { target = $7; sub(/: (NOT MET|met)$/, "", target); sub(/ etcd$/, "", target); is_missed = $7 ~ /NOT MET$/ }
        { targets += $7 != ""; misses += is_missed }
        $1 ~ pattern || is_missed {
            range = $5 == $6 ? "" : " (" $5 "–" $6 ")"
            if ($2 == "-") { ours = $3 range; ratio = "-" } else { ours = $3; ratio = $4 range }
            printf "| %s | %s | %s | %s | %s |\n", $1, $2, ours, ratio, is_missed ? "**missed** " target : target
        }
        END { printf "\n%d of %d targets are met.\n", targets - misses, targets }'
}
