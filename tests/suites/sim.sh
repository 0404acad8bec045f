#!/usr/bin/env bash
# The simulated world: a crash at every I/O in every mode, equal traces for equal seeds, and ten
# minutes of random runs on two threads: the seeds from 2000 on in their order, as many of them as
# the machine begins in that time. For longer: target/release/harness sim --hours 500
set -euo pipefail
source tests/lib/tier.sh
minutes="${SIM_MINUTES:-10}"
build_tools harness
sim="$TOOLS/harness sim"
$sim --crash-points "${CRASH_POINTS:-$(by_tier 2500 20000)}"
$sim --seeds "1..$(by_tier 11 101)" --twice --span-s 2
for mode in no-fsync memory; do
    $sim --seeds "1000..$(by_tier 1006 1030)" --span-s 3 --mode "$mode"
done
$sim --members 3 --seeds 10..20 --span-s 15 --pace dense
$sim --members 5 --seeds 1..3 --span-s 10 --pace dense --twice
$sim --members 3 --seeds 1..3 --span-s 8 --pace dense --mode safe \
    --cluster-faults hung-disk,full-disk,all-slow,all-full,large-entry
$sim --members 3 --seeds 1..4 --span-s 3 --pace dense --mode safe --cluster-faults hung-disk,full-disk \
    --reaches fallen-out
# A follower in memory mode gets a snapshot in place of the large entry that it has forwarded.
$sim --members 3 --seed 178 --span-s 2 --pace dense --mode memory --cluster-faults large-entry \
    --reaches large-entries-skipped
# A bit flips in the last write. Power cuts of all members rarely need all voters back.
$sim --seeds 1..5 --span-s 2 --mode safe --faults kill,last-write
$sim --members 3 --seeds 1..5 --span-s 8 --pace dense --mode safe \
    --cluster-faults last-write,blackout --reaches last-write
# One follower is lost while the other is lagging, slow or distant.
$sim --members 3 --seeds 1..10 --span-s 3 --pace dense --cluster-faults bare-quorum --reaches bare-quorum
# A vanished leader is replaced early. A paused one, and one on a bad network, is not.
$sim --members 3 --seeds 16..23 --span-s 4 --pace dense --cluster-faults lost-machine --reaches replaced-early
$sim --members 3 --mixed --seeds 1..7 --span-s 12 --pace dense
$sim --members 5 --mixed --seed 1 --span-s 6 --pace dense --twice
# Safe and no-fsync members in one cluster, which change their mode at restarts.
power_cuts=partition,kill,power,crash-all,amnesia,stop
$sim --members 3 --both-modes --seeds 1..7 --span-s 12 --pace dense --cluster-faults "$power_cuts"
$sim --members 3 --both-modes --mixed --seed 1 --span-s 8 --pace dense --cluster-faults "$power_cuts"
$sim --operator --seeds 1..7 --pace dense
# Whatever those seeds draw, each of these accidents must occur.
for accident in wal-lost copy-beside move firewall flag-left; do
    $sim --operator --accident "$accident" --seeds 1..3 --pace dense --reaches "$accident"
done
# A store fills each of its resources, and is emptied again.
for resource in quota memory disk; do
    $sim --full --resource "$resource" --seeds 5..9
done
if ! is_quick; then
    faults=loss,delay,duplication,partition,one-way,reset,pause,kill,power,crash-all,amnesia,stop
    faults+=,disk,damage,transfer,membership
    # Together these runs must reach every fault and situation that the simulation counts.
    $sim --members 3 --seeds 1..501 --span-s 20 --covered
    $sim --members 3 --seeds 1..201 --span-s 20 --cluster-faults "zones,$faults"
    $sim --members 5 --seeds 1..201 --span-s 20
    for fault in slow-disk hung-disk full-disk slow-link narrow-link drift random-resets \
        all-slow all-full large-entry zones; do
        $sim --members 3 --seeds 1..31 --span-s 8 --pace dense --cluster-faults "$fault"
    done
    $sim --members 3 --seeds 1..301 --span-s 3 --pace dense --cluster-faults bare-quorum
    $sim --members 3 --seeds 1..101 --span-s 20 --pace dense \
        --cluster-faults bare-quorum,zones,kill,stop,transfer,membership
    for members in 3 5; do
        $sim --members $members --seeds 1..151 --span-s 4 --pace dense --cluster-faults lost-machine \
            --reaches backed-off
        $sim --members $members --seeds 1..101 --span-s 20 \
            --cluster-faults lost-machine,drop-out,lossy-link,pause,power,one-way,slow-disk,membership
    done
    $sim --members 3 --mixed --seeds 1..301 --span-s 20 --covered
    $sim --members 5 --mixed --seeds 1..101 --span-s 20
    $sim --members 3 --both-modes --seeds 1..101 --span-s 20 --covered \
        --cluster-faults "slow-disk,hung-disk,full-disk,all-full,$faults"
    $sim --members 3 --both-modes --seeds 1..101 --span-s 20 --cluster-faults "zones,$power_cuts"
    $sim --members 5 --both-modes --seeds 1..51 --span-s 20 --cluster-faults "membership,$power_cuts"
    $sim --members 3 --both-modes --mixed --seeds 1..51 --span-s 20
    $sim --operator --seeds 1..301 --covered
    $sim --full --seeds 1..401 --covered
fi
! is_quick || exec $sim --seeds "${SIM_SEEDS:-2000..2012}" --span-s 3
begin=$SECONDS
$sim --seeds "${SIM_SEEDS:-2000..}" --span-s 5 --minutes "$minutes"
if ((SECONDS - begin < 60 * minutes)); then
    echo "the random runs ended after $((SECONDS - begin)) s of $minutes minutes: too few seeds"
    exit 1
fi
