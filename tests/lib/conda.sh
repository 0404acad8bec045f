#!/usr/bin/env bash
# Programs from conda-forge, cached below $PEERS_DIR. Sourced after needs.sh.

# from_conda NAME PROGRAM PACKAGE...: installs the packages in $PEERS_DIR/NAME, unless bin/PROGRAM is there.
# Callers that share a NAME must ask for the same packages. Kubernetes' released programs come by:
#   from_conda kube kube-apiserver "${KUBE_PACKAGES[@]}"
from_conda() {
    local prefix=$PEERS_DIR/$1
    mkdir -p "$PEERS_DIR"
    {
        flock 8
        [ ! -x "$prefix/bin/$2" ] || return 0
        command -v micromamba >/dev/null ||
            { echo "skipped: micromamba is missing; install it, or put $2 at $prefix/bin/$2"; exit 77; }
        micromamba create -y -q -p "$prefix" --override-channels -c conda-forge "${@:3}"
    } 8>"$prefix.conda.lock"
}

# shellcheck disable=SC2034 # for the callers
KUBE_PACKAGES=(kubernetes-{server,node,client}'=1.34')
