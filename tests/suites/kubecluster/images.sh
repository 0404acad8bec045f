#!/usr/bin/env bash
# Container images of real programs, for guests that reach no registry. Sourced after lib.sh.

# build_image FILE NAME PROGRAM...: the programs are in /usr/local/bin, with the libraries that they
# need, and the first is the entry point.
build_image() {
    local dir program library
    dir=$(mktemp -d -p "$WORK")
    install -d -m 1777 "$dir/root/tmp"
    for program in "${@:3}"; do
        install -D -t "$dir/root/usr/local/bin" "$program"
        # ldd does not name the loader of a program that needs no library.
        for library in $({ ldd "$program" || true; readelf -l "$program" | grep interpreter; } 2>/dev/null | grep -o '/[^] ]*'); do
            install -D "$library" "$dir/root$library"
            # The image has no cache for the loader, which would miss a compiler's own libgcc.
            [[ $library == ?(/usr)/lib* ]] || install -D -t "$dir/root/usr/lib" "$library"
        done
    done
    (cd "$dir/root" && tar --owner=0 --group=0 -cf ../layer.tar -- *)
    jq -n --arg layer "sha256:$(sha256sum <"$dir/layer.tar" | cut -d ' ' -f 1)" --arg program "${3##*/}" '{
        architecture: "amd64", os: "linux", rootfs: {type: "layers", diff_ids: [$layer]},
        config: {Env: ["PATH=/usr/local/bin"], Entrypoint: [$program]}}' >"$dir/config.json"
    jq -n --arg name "$2" '[{Config: "config.json", RepoTags: [$name], Layers: ["layer.tar"]}]' >"$dir/manifest.json"
    tar -C "$dir" -cf "$1" manifest.json config.json layer.tar
    rm -r "$dir"
}

build_pause_image() { # build_pause_image FILE: the image that holds a pod's namespaces
    cc -static -x c -o "$WORK/pause" - <<'C'
#include <signal.h>
#include <unistd.h>
int main(void) {
    signal(SIGTERM, _exit); /* process 1 ignores a signal that has no handler */
    for (;;) pause();
}
C
    build_image "$1" localhost/pause:1 "$WORK/pause"
}
