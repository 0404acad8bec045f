#!/usr/bin/env bash
# Ringbolt members in a running cluster of the real etcd: the move there and back under load, faults
# and snapshots at each mixture, finishing, refusals and bad input (tests/suites/mixed).
#   mixed.sh [PART[-RELEASE][-tls]...]   by default with the newest etcd 3.7, and in plaintext
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-25320}
source tests/suites/lib.sh
source tests/lib/parts.sh
need curl openssl perl
peers etcd

PARTS=(short-tls odd forced-tls wiped proxy downgrade quota)
is_quick || PARTS+=(in_place in_place-3.6-tls replaced-tls replaced-3.6 kube_in_place
    kube_in_place-3.6.5 kube_in_place-3.7.0 kube_replaced-3.6 partitions partitions-3.6 leases
    leases-3.6 refusals backups finish whole old old_copy difference undecided revisions-3.6 idle kept
    memory needed disk checkpoints import dialect dialect-3.6.{8,9,10,11,14} dialect-3.7.{0,1}
    downgraded addresses outdated strangers promotion active-3.6 pause speed stall)
[ $# = 0 ] || PARTS=("$@")

if [ $# != 1 ]; then
    side_by_side 1 0 "${PARTS[@]}"
    exit
fi

source tests/lib/members.sh
source tests/lib/pki.sh
source tests/lib/secured.sh
source tests/suites/mixed/members.sh
source tests/suites/mixed/moves.sh
source tests/suites/mixed/guards.sh
source tests/suites/mixed/strangers.sh
source tests/suites/mixed/canary.sh
source tests/suites/mixed/proofs.sh

[ "$(type -t "part_${1%%-*}")" = function ] ||
    fail "no part $1; there are: $(compgen -A function part_ | cut -c6- | xargs)"
[[ ! $1 =~ -(3[.0-9]+) ]] || use_release "${BASH_REMATCH[1]}"
[[ $1 != *-tls* ]] || use_mutual_tls
"part_${1%%-*}"
expect_no_panic
echo "took $SECONDS s"
