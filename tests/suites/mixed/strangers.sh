#!/usr/bin/env bash
# A part of the suite `mixed`: bad input at a Ringbolt member's peer port gets one line, and harms
# nobody. No answer may be 403 or 410, at which etcd exits.

garbage() { seq 20000 | gzip; }

expect_one_line() { # expect_one_line PATTERN COMMAND...: the command makes m1 complain once
    local before
    before=$(complaint 1 "$1" | wc -l) || true
    "${@:2}"
    wait_for "$PATIENCE" "m1 to log '$1'" has_more_lines "$1" "$before"
    expect_agreement
    complaint 1 "$1" | tail -n "+$((before + 1))" | sed 's/.*"msg"://' | cut -c1-400 >"$WORK/lines"
    cat "$WORK/lines"
    [ "$(wc -l <"$WORK/lines")" = 1 ] || fail "m1 has logged more than one line"
}

has_more_lines() { [ "$(complaint 1 "$1" | wc -l)" -gt "$2" ]; }

run_foreign_etcd() { # it takes m1 for the other founder of its cluster, and dials it for a while
    BIN=${PROGRAM[etcd]} launch 4 --initial-cluster="$(initial_cluster 1 4)" \
        --initial-cluster-token=another
    wait_for "$PATIENCE" "the foreign etcd to be refused" has_logged 4 'cluster ID mismatch'
    sleep 2
    kill_members 4
}

protobuf() { # protobuf PERL ARGUMENT...: with the functions that encode a field
    perl -e '
        sub varint { my $n = shift; $n < 128 ? chr $n : chr($n & 127 | 128) . varint($n >> 7) }
        sub number { varint($_[0] << 3) . varint($_[1]) }
        sub bytes { varint($_[0] << 3 | 2) . varint(length $_[1]) . $_[1] }
    '"$1" "${@:2}"
}

snapshot_message() { # from m2 to m1, with its length, and ahead of m1's log
    # shellcheck disable=SC2016 # Perl
    protobuf '
        my ($term, $index, @ids) = @ARGV;
        my $voters = join "", map { number(1, $_) } @ids;
        my $metadata = bytes(1, $voters) . number(2, $index + 1000) . number(3, $term);
        print pack "Q>/a*", number(1, 7) . number(2, $ids[0]) . number(3, $ids[1])
            . number(4, $term) . bytes(9, bytes(2, $metadata));
    ' "$(status_of 2 RaftTerm)" "$(status_of 2 RaftIndex)" \
        "$(status_of 1 MemberID)" "$(status_of 2 MemberID)" "$(status_of 3 MemberID)"
}

post() { # post STATUS PATH FILE: to m1
    expect_status "$1" "${AS_ETCD[@]}" -H 'Transfer-Encoding: chunked' -H 'Expect:' \
        --data-binary "@$3" "$(peer_url 1)$2"
}

post_and_hang_up() { # post_and_hang_up PATH FILE: the connection ends inside a chunk
    {
        printf 'POST %s HTTP/1.1\r\nHost: m1\r\nTransfer-Encoding: chunked\r\n' "$1"
        printf '%s\n' "${AS_ETCD[@]}" | sed '/^-H$/d; s/$/\r/'
        printf '\r\n%x\r\n' $((2 * $(wc -c <"$2")))
        cat "$2"
    } >"/dev/tcp/127.0.0.1/$(peer_port 1)"
}

stream_garbage() { # in place of m3, a server answers as etcd does, and then sends garbage
    local cluster server
    cluster=$(hex 3 ClusterID)
    stop_members 3
    garbage >"$WORK/garbage"
    perl -MIO::Socket::INET -e '
        my ($port, $cluster, $file) = @ARGV;
        $SIG{PIPE} = "IGNORE";
        my $garbage = do { local (@ARGV, $/) = $file; <> };
        my $listener = IO::Socket::INET->new(
            LocalAddr => "127.0.0.1:$port", Listen => 16, ReuseAddr => 1) or die "$!\n";
        while (my $peer = $listener->accept) {
            my $line = <$peer> // next;
            my $head = $line =~ /HTTP/ ? do { local $/ = "\r\n\r\n"; <$peer> } : "";
            if ($line !~ m{^GET /raft/stream/message/} || $head =~ /Go-http-client/) {
                print $peer "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n";
                next;
            }
            printf $peer "HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.3\r\nX-Etcd-Cluster-ID: %s\r\n"
                . "Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n",
                $cluster, length $garbage, $garbage;
            print "sent\n";
            STDOUT->flush;
        }' "$(peer_port 3)" "$cluster" "$WORK/garbage" >"$WORK/streams" &
    server=$!
    wait_for "$PATIENCE" "m1 to open three streams" awk 'END { exit NR < 3 }' "$WORK/streams"
    kill $server
    wait $server || true
    start_members 3
}

part_strangers() {
    local refused='400|412|500|503'
    start_mixed 1
    make_leader 2 1 2 3
    garbage >"$WORK/garbage"
    expect_one_line 'cluster ID mismatch' run_foreign_etcd

    as_etcd 2 3.4.0
    expect_one_line '3\.4\.0' post 412 /raft /dev/null
    as_etcd 2 4.0.0
    expect_one_line '4\.0\.0' post 412 /raft /dev/null

    as_etcd 2
    expect_one_line 'invalid message' post "$refused" /raft "$WORK/garbage"
    at 2 snapshot save "$WORK/snapshot" >/dev/null 2>&1
    { snapshot_message; head -c 10000 "$WORK/snapshot"; } >"$WORK/cut"
    expect_one_line 'snapshot.*closed' post_and_hang_up /raft/snapshot "$WORK/cut"
    expect_one_line 'snapshot.*truncated' post "$refused" /raft/snapshot "$WORK/cut"
    expect_one_line 'invalid data on its stream' stream_garbage

    kill_members 1
    start_members 1
    expect_agreement
    expect_proof
}
