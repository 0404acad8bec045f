#!/usr/bin/env bash
# kube-apiserver on three members. Each is made the leader and killed with -9 while objects are
# created and watched: every object whose creation was acknowledged is listed, and was seen by one
# uninterrupted watch. The scripts in tests/suites/kubeha/ then restore the members under a running
# apiserver and, as root, fill the disk of a follower.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24600}
source tests/suites/lib.sh
need curl openssl
peers kubernetes etcd
source tests/lib/members.sh
source tests/suites/kube.sh
source tests/lib/objects.sh

API=$((CLIENT_PORT + 10))
FLAGS=(--watch-progress-notify-interval=5s)
start_cluster 1 2 3
write_kubeconfig
start_apiserver "$(endpoints 1 2 3)"
start_objects
for n in 1 2 3; do
    make_leader $n 1 2 3
    kill_members $n
    await_progress "without m$n"
    restart $n
    await_progress "after the return of m$n"
    echo "m$n was killed as the leader and is back: $(wc -l <"$WORK/created") objects"
done
finish_objects 1 2 3
stop_components
stop_members 1 2 3
bash tests/suites/kubeha/restored.sh
if [ "$(id -u)" = 0 ]; then
    bash tests/suites/kubeha/fallen-out.sh
else
    not_checked "a follower with a full disk, which needs root"
fi
