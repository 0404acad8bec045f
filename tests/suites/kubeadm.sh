#!/usr/bin/env bash
# kubeadm's etcd command line, with mutual TLS and certificates like kubeadm's, under kube-apiserver.
# One member grows to three as by `kubeadm join`. Then each is killed as the leader: the probes of
# the static pod pass again, and no object is lost. It also passes with OURS set to etcd.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24620}
source tests/suites/lib.sh
need curl openssl
peers kubernetes etcd
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/suites/kube.sh
source tests/lib/objects.sh
source tests/lib/kubeadm.sh

make_certificates
start_cluster 1
await_probes 1
version=(curl -fsS --noproxy '*' --cacert "$PKI/ca.crt" "$(local_url 1)/version")
"${version[@]}" --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY" >/dev/null || fail "m1 refuses a client with a certificate"
if "${version[@]}" 2>/dev/null; then fail "m1 serves a client without a certificate"; fi

# kubeadm gives each apiserver only the member of its own node.
start_kubeadm_apiserver "$(local_url 1)"
start_objects

for n in 2 3; do
    mapfile -t members < <(seq $((n - 1)))
    join_as_learner $n "${members[@]}"
    promote 1 $n
    await_probes $n
    await_progress "with m$n"
done
await_voters 3 "m1 m2 m3"
wait_for "$PATIENCE" "every advertised endpoint to be healthy" at 1 endpoint health --cluster
echo "m2 and m3 have joined: $(wc -l <"$WORK/created") objects"

for n in 3 2 1; do
    make_leader $n 1 2 3
    kill_members $n
    survivor=$((n % 3 + 1))
    names <"$WORK/created" >"$WORK/before-the-kill"
    [ -z "$(stored_objects $survivor | comm -13 - "$WORK/before-the-kill")" ] || fail "objects were lost with m$n"
    [ $n = 1 ] || await_progress "without m$n"
    restart $n
    await_probes 1 2 3
    await_progress "after the return of m$n"
    echo "m$n was killed as the leader and is back: $(wc -l <"$WORK/created") objects"
done
finish_objects 1 2 3

# The kubelet must not restart a member because the others are gone.
kill_members 1 2
await_probe 3 /readyz 503
await_probe 3 /livez 200
echo "without a quorum, m3 is live and not ready"
