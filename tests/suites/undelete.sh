#!/usr/bin/env bash
# `ringbolt-admin revert --namespace` under a real control plane, with fake nodes and encrypted
# secrets. Every object must come back with its UID, which shows that the garbage collector has
# deleted none and that no controller has replaced one. A bad `kubectl apply` is undone as well.
set -euo pipefail
source tests/suites/lib.sh
need openssl jq
peers etcd kwok
source tests/suites/kube.sh
source tests/lib/manual.sh
use_released_kubernetes
export ETCDCTL_ENDPOINTS=127.0.0.1:$CLIENT_PORT
PATH=$(dirname "$ADMIN"):$PEERS_DIR/bin:$PATH
FAILURE_LOG=$WORK/output
KINDS=deployments,replicasets,statefulsets,controllerrevisions,pods,services,secrets,configmaps,serviceaccounts,shop

revert() { "$ADMIN" revert --namespace=shop "$@"; }

succeeds() { "$@" >"$WORK/output" 2>&1 || fail "$*"; }

run_manual() { (block=$(manual_block ../guides/revert.md 'A deleted namespace' "$1") && cd "$WORK" && bash -ec "$block"); }

revision_now() { etcdctl get none -w json | jq .header.revision; }

has_running() { [ "$(kube -n "$1" get pods --no-headers | awk '{ print $3 }' | uniq -c | xargs)" = "$2 Running" ]; }

objects() { # objects NAMESPACE FIELDS
    kube -n "$1" get $KINDS -o json | jq -c ".items[] | [.kind, .metadata.name, .metadata.uid, $2]"
}

shop_objects() { objects shop '.spec, .data, .metadata.deletionTimestamp'; }

set_owner() { # set_owner NAMESPACE OBJECT OWNER
    kube -n "$1" patch "$2" --type=merge -p "$(kube -n "$1" get "$3" -o json |
        jq '{metadata: {ownerReferences: [{apiVersion, kind, name: .metadata.name, uid: .metadata.uid}]}}')"
}

start_control_plane() {
    cat >"$WORK/encryption.yaml" <<Y
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{aesgcm: {keys: [{name: a, secret: "$(openssl rand -base64 32)"}]}}]}]
Y
    write_kubeconfig
    start_server store
    "$ADMIN" backup run --to="file://$WORK/backups" --max-lag=1s 2>"$WORK/runner.log" &
    start_apiserver "http://$ETCDCTL_ENDPOINTS" --etcd-compaction-interval=0 \
        --encryption-provider-config="$WORK/encryption.yaml"
    # Its plural is the name of the namespace, and its keys sort after those that it owns.
    kube create -f - <<Y
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: shop.z.example.com}
spec:
  group: z.example.com
  scope: Namespaced
  names: {kind: Shop, plural: shop, singular: oneshop}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
Y
    wait_for 60 "the custom resource" kube get shop
    start_controllers
    make_nodes 3
}

fill() { # fill NAMESPACE
    kube create namespace "$1"
    kube -n "$1" create deployment web --image=fake --replicas=20
    kube -n "$1" create deployment cart --image=fake --replicas=8
    kube -n "$1" expose deployment web --port=80
    kube -n "$1" create secret generic database --from-literal=password=planted
    kube -n "$1" create -f - <<Y
{apiVersion: z.example.com/v1, kind: Shop, metadata: {name: main}, spec: {size: 3}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: database}
spec:
  replicas: 2
  selector: {matchLabels: {app: database}}
  template: {metadata: {labels: {app: database}}, spec: {containers: [{name: a, image: fake}]}}
Y
    set_owner "$1" secret/database shop/main
    set_owner "$1" deployment/cart shop/main
    wait_for 120 "the pods of $1" has_running "$1" 30
}

fill_with_volume() {
    kube -n data create -f - <<Y
---
{apiVersion: v1, kind: Namespace, metadata: {name: data}}
---
{apiVersion: z.example.com/v1, kind: Shop, metadata: {name: main}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  persistentVolumeReclaimPolicy: Delete
  csi: {driver: example.com, volumeHandle: data}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
Y
    set_owner data pvc/data shop/main && kube -n data wait pvc/data --for=jsonpath='{.status.phase}'=Bound
}

comes_back() { # comes_back FROM COMMAND...
    local start=$SECONDS took
    succeeds "${@:2}"
    wait_for 60 "the pods" has_running shop 30
    took=$((SECONDS - start))
    [ $took -le 60 ] || fail "it took $took s"
    sleep 15 # for a controller that objects
    shop_objects | diff "$WORK/shop" - || fail "the objects differ"
    kube get ipaddress "$(kube -n shop get service web -o jsonpath='{.spec.clusterIP}')" >/dev/null
    echo "from $1: $(wc -l <"$WORK/shop") objects are back in $took s"
}

has_endpoints() { [ "$(kube -n shop get endpointslices -o json | jq '[.items[].endpoints[]?] | length')" = "$1" ]; }

is_held() { kube get namespace shop -o json | grep 'remaining: shop.z.example.com has 1 resource instances"'; }

delete_manifests() { # as `kubectl delete -f DIR`, with the namespace in the middle
    succeeds kube -n shop delete "$@" deployment/web namespace/shop service/web
}

advised_command() { grep -e ' --apply$' "$WORK/output" | tail -n 1; }

advised_revision() { advised_command | awk '{ print $(NF - 1) }'; }

apply_image() { # apply_image IMAGE: and waits for the rollout
    kube -n rollout create deployment web --image="$1" --replicas=3 --dry-run=client -o json |
        jq '.spec.template.spec.containers[0].name = "web"' | kube -n rollout apply -f -
    kube -n rollout rollout status deployment web --timeout=120s
}

images() { kube -n rollout get deployments,replicasets,pods -o json | jq -r '.. | .image? // empty' | sort -u | xargs; }

is_rolled_back() { [ "$(images)" = good ] && has_running rollout 3; }

undoes_bad_apply() { # undoes_bad_apply FLAG...
    local command=("$ADMIN" revert "$@" --to-revision="$revision" --overwrite --delete-new --apply)
    succeeds "${command[@]}"
    [ -z "$(must kube -n rollout get replicasets -o name --field-selector="metadata.name=$bad_set")" ] ||
        fail "the new ReplicaSet is still there"
    wait_for 60 "the old pods" is_rolled_back
    succeeds "${command[@]}"
    sleep 5 # for a controller that objects
    [ "$(images)" = good ] || fail "the bad image is back"
}

apply_bad_image() { # sets the revision before it, and the name of its ReplicaSet
    revision=$(revision_now)
    succeeds apply_image bad
    bad_set=$(kube -n rollout get replicasets -o wide | awk '/ bad / { print $1 }')
}

start_control_plane >/dev/null
fill shop2 >/dev/null
fill shop >/dev/null
sleep 5
shop_objects >"$WORK/shop"
objects shop2 .metadata.resourceVersion >"$WORK/shop2"

delete_manifests
ETCDCTL_ENDPOINTS=$ETCDCTL_ENDPOINTS,localhost:$CLIENT_PORT fails_with 'run one of these commands' run_manual 1
revision=$(advised_revision)
export revision
comes_back history run_manual 2

succeeds eval "$(grep -e --undo= "$WORK/output")"
fails_with 'not found' kube get namespace shop
[ -z "$(must shop_objects)" ] || fail "the undo has left objects"
comes_back "a snapshot, after an undo" revert --from="$WORK/accident.db" --to-revision="$revision" --apply

succeeds kube create clusterrole shop --verb=get --resource=pods
delete_manifests clusterrole/shop
succeeds etcdctl compact "$(revision_now)"
fails_with 'so add --from' revert
fails_with 'outside of namespaces: /registry/clusterroles/shop.' revert --from="file://$WORK/backups"
comes_back "a backup, after a compaction" sh -c "$(advised_command)"
succeeds kube get clusterrole shop

succeeds kube -n shop scale deployment web --replicas=25
wait_for 60 "the controllers to act on the restored objects" has_endpoints 25
wait_for 60 "the new pods" has_running shop 35

succeeds kube -n shop delete deployment web
wait_for 60 "its pods to go" has_running shop 10
fails_with 'deployments (1)' "$ADMIN" revert --key=/registry/deployments/shop/web
fails_with 'add --key=/registry/deployments/shop/web' "$ADMIN" revert --prefix=/registry/replicasets/shop/ \
    --to-revision="$(advised_revision)" --apply
fails_with 'deployments (1)' "$ADMIN" revert --key=/registry/deployments/shop/web
succeeds sh -c "$(advised_command)"
wait_for 60 "its pods to run" has_running shop 35
sleep 3 # for the last update of its status
succeeds eval "$(grep -e --undo= "$WORK/output")"
wait_for 60 "the undo to remove it" has_running shop 10
echo "one deployment comes back, and an undo knows it by its UID"

succeeds kube -n shop patch shop/main --type=merge -p '{"metadata": {"finalizers": ["example.com/hold"]}}'
shop_objects >"$WORK/shop"
revision=$(revision_now)
succeeds kube delete namespace shop --wait=false
wait_for 120 "all other objects to go" is_held
fails_with 'is still being deleted' revert --to-revision="$revision" --apply
succeeds revert --to-revision="$revision" --overwrite --apply
fails_with 'from during its deletion' eval "$(grep -e --undo= "$WORK/output")"
sleep 15
shop_objects | diff "$WORK/shop" - || fail "the objects differ"
echo "a deletion that a finalizer holds is stopped"

succeeds fill_with_volume
revision=$(revision_now)
succeeds kube delete namespace data
succeeds kube delete pv data
volume=("$ADMIN" revert --key=/registry/persistentvolumes/data --to-revision="$revision" --apply)
fails_with 'its claim is missing' "${volume[@]}"
succeeds "${volume[@]}" --namespace=data
fails_with 'deletes or replaces a claim' eval "$(grep -e --undo= "$WORK/output")"
[ "$(kube get pv data -o jsonpath='{.status.phase}')" = Bound ] || fail "the volume was released"
echo "a volume never comes back without its claim, and an undo keeps the claim"

succeeds kube create namespace rollout
succeeds apply_image good
apply_bad_image
fails_with 'add --overwrite' "$ADMIN" revert --key=/registry/deployments/rollout/web --to-revision="$revision" --apply
succeeds "$ADMIN" revert --namespace=rollout --to-revision="$revision" --delete-new --apply
grep -q "deleted objects again.*$bad_set" "$WORK/output" || fail "the recreated ReplicaSet is not named"
undoes_bad_apply --namespace=rollout
apply_bad_image
undoes_bad_apply --key=/registry/deployments/rollout/web --key="/registry/replicasets/rollout/$bad_set"
succeeds "$ADMIN" revert --key=/registry/deployments/rollout/web --to-revision="$revision" --apply
echo "a bad apply is undone for a namespace and for two keys, and its ReplicaSet stays gone"

apply_bad_image
succeeds "$ADMIN" changes --namespace=rollout
grep -q '1 key written by kubectl-client-side-apply' "$WORK/output" || fail "the apply is not listed"
succeeds sh -c "$(advised_command)"
succeeds kube -n rollout rollout status deployment web --timeout=120s
[ "$(kube -n rollout get deployment web -o jsonpath='{..image}')" = good ] || fail "the image is still bad"
echo "changes finds a bad apply among the writes of the controllers, and its command undoes it"

objects shop2 .metadata.resourceVersion | diff "$WORK/shop2" - || fail "another namespace has changed"
for pid in "$SERVER_PID" "${COMPONENTS[@]}"; do must kill -0 "$pid"; done
echo "no other namespace has changed, and nothing has restarted"
