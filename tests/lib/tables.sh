#!/usr/bin/env bash
# Turns the output that results.sh has kept in $OUT into Markdown. Sourced.
# A page marks the place of the text NAME with the lines <!-- NAME --> and <!-- end -->.
# A text whose part has no output stays as it is, so each table names its commit.

write_tables() {
    local plot
    compgen -G "$OUT/*.txt" >/dev/null || fail "$OUT has no output; measure a part first, or set COMMIT"
    fill_page docs/RESULTS.md
    fill_page README.md
    for plot in kube kube_random tail; do
        ! is_measured $plot || cp "$OUT/$plot.svg" docs
    done
    echo "rewrote the tables; check the sentences around them: git diff README.md docs/RESULTS.md"
}

is_measured() { # is_measured NAME: its part has run to its end
    case $1 in
        machine) is_measured kube ;;
        headline) is_measured kube && is_measured kube_random ;;
        *) grep -qs '^steal time: ' "$OUT/$1.txt" && has_figures "$1" ;;
    esac
}

# Only the soak ends with an error for a missed bound, and that is a result.
has_figures() { # has_figures PART
    if [ "$1" = soak ]; then grep -qE '^(passed|FAILED): ' "$OUT/soak.txt"; else [ ! -e "$OUT/$1.failed" ]; fi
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
        "$OUT/kube.json"
}

text_headline() { # the two parts side by side, without their ratios
    local rows=('write p50' 'write p99' 'slowest write' 'watch lag p99' CPU 'peak RSS' 'peak data directory')
    paste -d '' <(must kube_table kube "${rows[@]}" | cut -d '|' -f 1-4,6 | sed -E '1s/etcd|Ringbolt/similar values: &/g') \
        <(must kube_table kube_random "${rows[@]}" | cut -d '|' -f 3,4,6 | sed -E '1s/etcd|Ringbolt/random values: &/g')
}

text_kube() { set_load_table kube; }

text_kube_random() { set_load_table kube_random; }

text_zones() {
    command_of zones
    kube_table zones 'write p50' 'write p99' 'watch lag p50' 'watch lag p99' 'list p50' CPU
}

text_sustained() {
    command_of sustained
    kube_table sustained 'writes/s' nodes 'write p50' 'write p99' 'slowest write' 'watch lag p99' 'list p50' \
        'CPU per write' 'peak RSS' 'peak data directory'
}

text_large_cluster() { set_load_table large_cluster; }

text_tail() { tail_table tail; }

text_tail_random() { tail_table tail_random; }

text_tail_cluster() { tail_table tail_cluster; }

text_tail_large() { tail_table tail_large; }

text_three_members() { fixed_table three_members 'without a write, median|10 KB.*calls/s|put, 1 client: p50|until caught up'; }

text_one_member() {
    local calls='^(put|get), 1 client, Unix: p50 µs|^put, 1 client, TCP: p99.9|^put at 1000/s, TCP: p|^(update|get), 100 × 1, TCP: calls/s'
    fixed_table one_member "$calls|^large store: resident|^restart|^compaction"
}

text_large_values() { fixed_table large_values '10 KB.*calls/s|^stalled watchers: .*p99'; }

text_tls() { fixed_table tls '100 × 1: calls/s'; }

text_cores() { # a row for each load
    command_of cores
    sed -n 's/^│ four shards: //p' "$OUT/cores.txt" | sed 's/, /\t/; s/ *┆ */\t/g; s/ *│$//' | awk -F '\t' '
        BEGIN {
            print "| unit | home shard, µs | busiest thread, µs | all threads, µs | home share, % | target | etcd, all threads, µs |"
            print "|---|---|---|---|---|---|---|"
        }
        { ours = ours " | " $4 }
        $2 ~ /^all threads/ { etcd = $3 }
        $2 ~ /^home share/ {
            missed = $8 ~ /NOT MET$/ ? "**missed** " : ""
            sub(/:.*/, "", $8)
            print "| " $1 ours " | " missed $8 " | " etcd " |"
            ours = ""
        }'
}

text_capacity() {
    command_of capacity
    awk '/ keys, dbSize / { printf "| keys | dbSize, GB | data directory, GB | peak RSS, GB | restart after `kill -9`, s |\n" \
            "|---|---|---|---|---|\n| %d | %.1f | %.1f ", $1, $4 / 1e9, $6 / 1e9 }
        /^m1 after the fill/ { printf "| %.1f ", $(NF - 1) }
        /^restart after/ { printf "| %.1f |\n", $(NF - 1) / 1000 }' "$OUT/capacity.txt"
}

text_disks() { fixed_table disks 'put p[59]|per put|s of writing|cold start: .*read|peak space'; }

text_soak() {
    command_of soak
    printf '| check | verdict |\n|---|---|\n'
    sed -n -e 's/^\(passed\|skipped\): \(.*\)/| \2 | \1 |/p' -e 's/^FAILED: \(.*\)/| \1 | **failed** |/p' "$OUT/soak.txt"
}

command_of() {
    printf '%s\n' '```sh' "# commit $COMMIT, $(tail -n 1 "$OUT/$1.txt")" "$(cat "$OUT/$1.command")" '```' ''
}

set_load_table() { # set_load_table PART: both servers got the same traffic
    command_of "$1"
    kube_table "$1" 'write p50' 'write p99' 'write p99.9' 'slowest write' 'watch lag p99' 'list p50' 'full list p50' \
        CPU 'peak RSS' 'peak data directory'
    echo
    jq -r '.runs | group_by(.baseline)[]
        | def total(f): [.[].operations[] | f] | add // 0;
        "- \(.[0].server | split(",")[0]), in all rounds: \(total(select(.name == "compaction").requests)) compactions,"
        + " \(total(select(.name == "full list").requests)) full lists of the pods, \(total(.errors)) errors."
        + ([.[].warnings[]] | unique | map(" Warning: \(.).") | join(""))' "$OUT/$1.json"
}

kube_table() { # kube_table PART ROW...: the median and the range over the rounds
    jq -r --args '
        def source: # the operation and the measure of a row, and its unit and divisor in the table
            if . == "writes/s" then [null, "sustained load", null, 1]
            elif . == "nodes" then [null, "cluster size", null, 1]
            elif . == "slowest write" then ["write", "max", "ms", 1000]
            elif . == "CPU" then [null, "server CPU", "cores", 1]
            elif . == "CPU per write" then [null, "server " + ., "µs", 1]
            elif startswith("peak") then [null, . + " of a member", "GB", 1000]
            else capture("(?<operation>.*) (?<measure>p[0-9.]+)") | [.operation, .measure, "ms", 1000] end;
        def rounded: (if . >= 100 then 1 elif . >= 1 then 10 elif . >= 0.1 then 100 else 1000 end) as $scale
            | (. * $scale | round) / $scale;
        def spread($divisor): if . == null then "-" else
            ([.median, .lowest, .highest] | map(. / $divisor | rounded)) as [$median, $lowest, $highest]
            | "\($median)" + (if $lowest == $highest then "" else " (\($lowest)–\($highest))" end) end;
        . as $report
        | "| measure | etcd | Ringbolt | ratio |", "|---|---|---|---|",
          ($ARGS.positional[] as $row | ($row | source) as [$operation, $measure, $unit, $divisor]
            | def bound($sign): .server as $server
                | first($report.runs[] | select(.server == $server).figures[]
                    | select(.name == $measure and .is_lower_bound) | $sign) // "";
              def cell: bound("≥ ") + spread($divisor);
              (first(.summary[] | select(.operation == $operation and .measure == $measure))
                // error("the report lacks \($row)") | .servers | sort_by(.baseline != null)) as [$etcd, $ours]
            | "| \([$row, $unit | values] | join(", ")) | \($etcd | cell) | \($ours | cell)"
                + " | \($etcd | bound("≤ "))\($ours.ratio | spread(1)) |")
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
    jq -r '[.runs[] | "- \(.server | split(",")[0]), round \(.round), \(.warnings[])."] | select(length > 0) | "", .[]' "$OUT/$1.json"
}

fixed_table() { # fixed_table PART PATTERN: the rows that match it, and every row that misses its target
    command_of "$1"
    sed -n -e 's/^│ \(.*[^ ]\) *│$/\1/p' "$OUT/$1.txt" | sed 's/ *┆ */\t/g' | awk -F '\t' -v pattern="$2" '
        BEGIN { print "| measure | etcd | Ringbolt | ratio (range) | target |\n|---|---|---|---|---|" }
        NF < 7 || $1 == "measure" { next }
        { target = $7; sub(/: (NOT MET|met)$/, "", target); sub(/ etcd$/, "", target); is_missed = $7 ~ /NOT MET$/ }
        { targets += $7 != ""; misses += is_missed }
        $1 ~ pattern || is_missed {
            is_closed_loop = $1 ~ /^(put|get|update|event|at the leader|(three members, )?Kubernetes|mutual TLS), /
            if (is_closed_loop && $1 ~ /p99|slowest/) $1 = $1 " (closed loop: unequal rates)"
            range = $5 == $6 ? "" : " (" $5 "–" $6 ")"
            if ($2 == "-") { ours = $3 range; ratio = "-" } else { ours = $3; ratio = $4 range }
            printf "| %s | %s | %s | %s | %s |\n", $1, $2, ours, ratio, is_missed ? "**missed** " target : target
        }
        END { printf "\n%d of %d targets are met.\n", targets - misses, targets }'
}
