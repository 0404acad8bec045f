# The generated texts of docs/RESULTS.md and the README. The input is the reports of tables.sh, and
# $text names the text.

def part($name): first(.[] | select(.part == $name));

# Two significant digits, and three from 100 on.
def rounded:
    if . == 0 then .
    elif . < 100 then pow(10; 1 - (log10 | floor)) as $scale | (. * $scale | round) / $scale
    else pow(10; (log10 | floor) - 2) as $step | (. / $step | round) * $step end;

def number: rounded | tostring | sub("(?<head>[0-9]+)(?<tail>[0-9]{3})$"; "\(.head) \(.tail)");

def cell:
    ([.median, .lowest, .highest] | map(number)) as [$median, $lowest, $highest]
    | $median + (if $lowest == $highest then "" else " (\($lowest)–\($highest))" end);

def line: "| \(join(" | ")) |";

def table($heads; rows): ($heads | line), ($heads | "|" + (map("---|") | add)), (rows | line);

# The row of a report's summary, with its values divided by $divisor.
def measure($operation; $name; $divisor):
    (first(.summary[] | select(.operation == $operation and .measure == $name)) // error("\(.part) lacks \($name)"))
    | .servers[] |= ((.median, .lowest, .highest) /= $divisor);

def figure($name; $divisor): measure(null; $name; $divisor);

def server($name): first(.servers[] | select(.server | startswith($name)));

# The cell of another server, which is bold if it beats Ringbolt's.
def beside($ours; $better):
    (if $better == "neither" then 0 elif $better == "higher" then 1 else -1 end) as $sign
    | if ((.median | rounded) - ($ours.median | rounded)) * $sign > 0 then "**\(cell)**" else cell end;

def pair: server("Ringbolt") as $ours | .better as $better | (server("etcd") | beside($ours; $better)), ($ours | cell);

def ratio: server("Ringbolt").median / server("etcd").median * 100 | round / 100 | tostring;

def repeats: [.[].report_warnings[] | ltrimstr("runs repeated for a stall: ") | tonumber?] | add // 0;

def minutes: map(.took) | add / 60 | ceil;

def circumstances:
    .machine as $machine
    | "# etcd \(first(.runs[] | select(.server | startswith("etcd"))).version)"
        + (if .client == "" then "" else " and \(.client)" end)
        + ", on \($machine.cores) cores (\($machine.cpu)) with \($machine.ram_bytes / pow(2; 30) | round) GiB"
        + " and \($machine.kernel | split(".")[:2] | join("."))";

# What follows a table: the runs that stay in doubt, the machine, and the commands.
def method:
    ([.[].report_warnings[] | select(contains("calmest attempt") or contains("probe for stalls")) | "- \(.)."]
        | select(length > 0) | "", .[]),
    "", "```sh", (map(select(.machine) | circumstances) | unique[]),
    "# commit \($commit), \(minutes) min"
        + (if any(.line | contains("--repeat-stalled")) then ", runs repeated for a stall: \(repeats)" else "" end),
    .[].line, "```";

def headline:
    ["write p50, ms", (measure("write"; "p50"; 1e3) | pair)],
    ["write p99, ms", (measure("write"; "p99"; 1e3) | pair)],
    ["watch lag p99, ms", (measure("watch lag"; "p99"; 1e3) | pair)],
    ["list of 1 000 pods p50, ms", (measure("list"; "p50"; 1e3) | pair)],
    ["CPU of all members, cores", (figure("server CPU"; 1) | pair)];

def cluster:
    headline,
    ["slowest write, ms", (measure("write"; "max"; 1e3) | pair)],
    ["list of all pods, ms", (measure("full list"; "p50"; 1e3) | pair)],
    ["idle CPU of the machine, cores", (figure("idle CPU of the machine"; 1) | pair)];

def gets:
    (["get of an idle resource", "get"], ["get of a pod", "pod get"], ["write", "write"]) as [$title, $operation]
    | ("p50", "p99") as $at
    | ["\($title) \($at), ms", (measure($operation; $at; 1e3) | pair)];

def rates:
    ("similar update", "random update", "get of a pod", "small get", "listed pod", "event") as $unit
    | def of($name): figure("four shards: \($unit), \($name)"; 1);
    [($unit | sub("event"; "event of one writer")), (of("rate", "all threads") | pair), (of("busiest thread", "home shard") | server("Ringbolt") | cell)];

def speedup: server("etcd").median / server("Ringbolt").median | number;

def features:
    (("get of a key's oldest version", "count at an old revision", "500 watchers resume on few keys", "HashKV", "defrag",
        "put of 1.4 MB", "relayed get of 1.4 MB", "relayed burst") as $name
        | [$name, (figure("feature, \($name)", "feature, \($name): server CPU"; 1e3) | pair, speedup)]),
    ["restore", (figure("feature, restore"; 1e-3) | pair, speedup), "-", "-", "-"];

def unix:
    [measure("write"; "p50", "p99"; 1e3), measure("list"; "p50"; 1e3), figure("server CPU", "peak RSS of a member"; 1)] as $columns
    | ("safe", "unsafe-no-fsync", "memory") as $mode
    | (if $mode == "memory" then empty else "etcd", "kine" end, "Ringbolt") as $product
    | ["`\($mode)`", $product,
        ($columns[] | server("Ringbolt, 1 member, \($mode)") as $ours | server("\($product), 1 member, \($mode)") | beside($ours; "lower"))];

def jobs:
    (.runs[0].parameters.jobs | split(",")[]) as $job
    | ["`\($job)`", (figure("\($job): put p99"; 1e3) | pair),
        (if $job | IN("quiet", "watchers") then "-", "-" else figure("\($job): duration"; 1e6) | pair end)];

def failover($title; $fault):
    [$title + ": ms without a write", (figure("failover, leader \($fault): without a write"; 1) | pair)];

def failovers:
    (part("failover")
        | failover("leader killed"; "killed"), failover("leader shut down"; "stopped by SIGTERM"), failover("leader frozen"; "frozen")),
    (part("machines") | ["leader's machine lost: ms without a write", (figure("lost machine"; 1) | pair)]);

def restarts($title; $measure):
    (["after `kill -9`", "after kill -9 of the writer", "read after kill -9 of the writer"],
        ["without the page cache", "to the first read", "read"],
        ["after a second `kill -9`", "again after kill -9, with the page cache", "read again"]) as [$when, $name, $read]
    | [$title, $when, (figure("\($measure): \($name)"; 1) | pair, ratio), (figure("\($measure): \($read)"; 1) | pair)];

def apiserver:
    (["one local member", "apiserver-local"], ["three members in zones", "apiserver-zones"]) as [$title, $part]
    | part($part) | ("patch", "get") as $call | ("p50", "p99") as $at
    | [$title, "\($call) \($at)", (measure($call; $at; 1e3) | pair, ratio)];

# etcd has no checkpoint cycles, so its figure is that of the whole measured time.
def over_cycles($title):
    "written to disk per write" as $name
    | (figure("\($name), over whole checkpoint cycles"; 1e3) | server("Ringbolt")) as $ours
    | [$title, (figure($name; 1e3) | .servers = [server("etcd"), $ours] | pair, ratio),
        (figure("checkpoint cycle"; 1) | server("Ringbolt") | cell)];

def written:
    (part("cycles-similar") | over_cycles("similar values, high churn")),
    (part("cycles-random") | over_cycles("random values, high churn")),
    (part("cycles-default") | over_cycles("random values, default churn")),
    (part("first-minute")
        | ["similar values, default churn, first minute of three members", (figure("written to disk per write"; 1e3) | pair, ratio), "-"]);

def sizes:
    (("similar", "random") as $values | part($values)
        | ["\($values) values: peak RSS, MB", (figure("peak RSS of a member"; 1) | pair)],
          ["\($values) values: peak data directory, MB", (figure("peak data directory of a member"; 1) | pair)],
          ["\($values) values: peak `dbSize`, MB", (figure("peak dbSize"; 1) | .better = "lower" | pair)],
          ["\($values) values: written per write in the first minute, KB", (figure("written to disk per write"; 1e3) | pair)]),
    (part("small") | ("safe", "unsafe-no-fsync") as $mode
        | ["small puts, `\($mode)`: written per put, KB",
            (figure("device bytes, \($mode): per put, by the process"; 1e3) | .better = "lower" | pair)]);

["measure", "etcd", "Ringbolt"] as $heads
| ["store", "restart", "etcd, s", "Ringbolt, s", "Ringbolt ÷ etcd", "etcd reads, MB", "Ringbolt reads, MB"] as $restart_heads
| if $text == "headline" then table($heads; .[0] | headline)
else
    if $text == "cluster" then table($heads; .[0] | cluster)
    elif $text == "gets" then table($heads; .[0] | gets)
    elif $text == "rates" then table(["unit", "etcd, per second", "Ringbolt, per second", "etcd's CPU, µs", "Ringbolt's CPU, µs",
        "its busiest thread, µs", "its home shard, µs"]; .[0] | rates)
    elif $text == "features" then table(["feature", "etcd, ms", "Ringbolt, ms", "etcd ÷ Ringbolt", "etcd's CPU, ms",
        "Ringbolt's CPU, ms", "etcd ÷ Ringbolt"]; .[0] | features)
    elif $text == "local" then table(["mode", "server", "write p50, ms", "write p99, ms", "list p50, ms", "CPU, cores",
        "peak RSS, MB"]; .[0] | unix)
    elif $text == "jobs" then table(["job", "etcd's put p99, ms", "Ringbolt's put p99, ms", "etcd's job, s", "Ringbolt's job, s"]; .[0] | jobs)
    elif $text == "apiserver" then table(["store", "call", "etcd, ms", "Ringbolt, ms", "Ringbolt ÷ etcd"]; apiserver)
    elif $text == "failover" then table($heads; failovers)
    elif $text == "restart" then table($restart_heads; .[0] | restarts("1 GB of random values"; "cold start"))
    elif $text == "restart-others" then table($restart_heads; .[0]
        | restarts("400 MB of similar pods"; "start with similar pods"), restarts("a million values of 100 B"; "start with small keys"))
    elif $text == "written" then table(["load", "etcd, KB per write", "Ringbolt, KB per write", "Ringbolt ÷ etcd",
        "Ringbolt's cycle, s"]; written)
    elif $text == "sizes" then table($heads; sizes)
    else error("there is no text \($text)") end,
    method
end
