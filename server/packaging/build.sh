#!/usr/bin/env bash
# Builds the tarball, the static tarball, the .deb, the container image and their checksums. Needs no root.
#
#   BIN_DIR           folder that holds the four programs (default: build them with --release)
#   GUIDED            1 builds the server with profile-guided optimization, if this machine can
#   STATIC_SERVER     the static server (default: the one that was linked together with that of BIN_DIR)
#   OUT_DIR           folder for the results (default: target/package)
#   MAINTAINER_EMAIL  address in the .deb (default: git's user.email, else the last commit's)
#   IMAGE_REPOSITORY  the image is named IMAGE_REPOSITORY/etcd (default: localhost/ringbolt)
#   SOURCE_URL        the repository's address, which links the image to it (default: none)
#   LIBRARY_LICENSES  folder with the licences of glibc and libgcc, on a system without dpkg
#   GZIP_LEVEL        from 1, the fastest, to 9 (default: 6)
#   PACKAGE_ARCH      x86_64 or aarch64 (default: this machine's); see target.sh
#   RELEASE_TAG       such as v1.2.3: it must match Cargo.toml, and nothing may be left out
#   RELEASE_PARTS     builds nothing, but assembles the release from RELEASE_PARTS/x86_64 and RELEASE_PARTS/aarch64
#
# The .deb is the tarball installed with PREFIX=/usr, so that the two cannot differ.
# The image also gets etcdctl and etcdutl, if Go can build them; see etcd-tools.sh.
set -euo pipefail
umask 022
export LC_ALL=C

PROGRAMS=(ringbolt ringbolt-admin ringbolt-bench ringbolt-tuning)
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
ROOT=$(dirname "$(dirname "$HERE")")

die() {
    echo "package: $*" >&2
    exit 1
}

leave_out() { # leave_out MESSAGE: about a package that this machine cannot build
    echo "package: $1"
    [ -z "${RELEASE_TAG:-}" ] || die "a release must be complete; fix the above and run this again"
}

# shellcheck source=server/packaging/target.sh
source "$HERE/target.sh"
# shellcheck source=server/packaging/library-licences.sh
source "$HERE/library-licences.sh"
# shellcheck source=server/packaging/oci.sh
source "$HERE/oci.sh"
# shellcheck source=server/packaging/static.sh
source "$HERE/static.sh"
# shellcheck source=server/packaging/release.sh
source "$HERE/release.sh"

last_commit() { git -C "$ROOT" log -1 --format="$1" 2>/dev/null; } # last_commit FORMAT

find_maintainer() { # sets MAINTAINER
    local email=${MAINTAINER_EMAIL:-$(git -C "$ROOT" config user.email 2>/dev/null || last_commit %ae)}
    [[ $email =~ ^[^[:space:]\<\>@]+@[^[:space:]\<\>@]+$ ]] ||
        die "the .deb needs a maintainer's address, and '$email' is none; set MAINTAINER_EMAIL"
    MAINTAINER="Ringbolt maintainers <$email>"
}

keep_ordinary_server() { echo "package: the server is the ordinary build, and not profile-guided, because $1"; }

guide_server() { # changes BIN_DIR to a folder whose server is profile-guided, or says why it cannot
    local folder=$ROOT/target/guided/build/$TARGET/release status=0 program
    [ -z "$CROSS" ] || { keep_ordinary_server "a server for $ARCH cannot be trained on this machine"; return; }
    BENCH=$BIN_DIR/ringbolt-bench bash tests/suites/guided.sh || status=$?
    [ $status != 77 ] || { keep_ordinary_server "it cannot be trained here; see the line above"; return; }
    # A server that fails its training may have a bug, which the ordinary build would only hide.
    [ $status = 0 ] || die "the profile-guided build has failed; fix the above, or unset GUIDED"
    for program in "${PROGRAMS[@]:1}"; do ln -s "$BIN_DIR/$program" "$folder"; done
    BIN_DIR=$folder
    echo "package: the server is profile-guided"
}

find_programs() { # sets BIN_DIR, and builds the programs unless it was given
    local program
    if [ -z "${BIN_DIR:-}" ]; then
        cd "$ROOT"
        # Cargo hashes the wrapper's path into our symbols, so the path must not depend on the checkout.
        PATH=$PATH:$HERE RUSTC_WORKSPACE_WRAPPER=rustc-wrapper.sh \
            cargo build --release --locked --workspace ${CROSS:+--target "$TARGET"} "${PROGRAMS[@]/#/--bin=}"
        BIN_DIR=$(cargo metadata --format-version 1 --no-deps |
            sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p')${CROSS:+/$TARGET}/release
        [ "$GUIDED" = 0 ] || guide_server
    elif [ "$GUIDED" = 1 ]; then
        echo "package: GUIDED has no effect, because BIN_DIR names programs that are already built"
    fi
    for program in "${PROGRAMS[@]}"; do
        [ -x "$BIN_DIR/$program" ] ||
            die "$BIN_DIR/$program is missing; build it, or unset BIN_DIR for a release build"
        check_machine "$BIN_DIR/$program"
    done
}

stage_tarball() { # stage_tarball TREE
    local tree=$1 share=$1/share program binary
    mkdir -p "$tree/bin" "$share"/{man/man1,bash-completion/completions} \
        "$share"/{zsh/site-functions,fish/vendor_completions.d}
    for program in "${PROGRAMS[@]}"; do
        binary=$tree/bin/$program
        "${CROSS}strip" --strip-debug -o "$binary" "$BIN_DIR/$program"
        chmod 0755 "$binary"
        run "$program" man | gzip -9n >"$share/man/man1/$program.1.gz"
        run "$program" completion bash >"$share/bash-completion/completions/$program"
        run "$program" completion zsh >"$share/zsh/site-functions/_$program"
        run "$program" completion fish >"$share/fish/vendor_completions.d/$program.fish"
    done
    install -m 0755 "$HERE/install.sh" "$tree"
    install -m 0644 "$HERE"/*.service.in "$tree"
    install -D -m 0644 "$HERE/sysusers.conf" "$tree/lib/sysusers.d/ringbolt.conf"
    install -D -m 0644 -t "$share/doc/ringbolt/examples" "$HERE/ringbolt.yaml" "$HERE"/examples/*
    sed "s|@IMAGE_NAME@|$IMAGE_NAME|" "$HERE/static-pod.yaml.in" \
        >"$share/doc/ringbolt/examples/static-pod.yaml"
    install -D -m 0644 -t "$share/ringbolt/monitoring" "$HERE"/monitoring/{alerts.yaml,dashboard.json}
    stage_chart "$share/ringbolt/helm"
    stage_docs "$share/doc/ringbolt"
    stage_licences "$share/doc/ringbolt"
}

stage_files() { # stage_files FROM TO: with the modes of a package
    (cd "$1" && find . -type f -exec install -D -m 0644 {} "$2/{}" \;)
}

stage_chart() { # stage_chart FOLDER: in FOLDER/ringbolt
    stage_files "$HERE/helm" "$1"
    sed -i "s|^  repository: .*|  repository: ${IMAGE_NAME%:*}|" "$1/ringbolt/values.yaml"
}

stage_docs() { # stage_docs FOLDER: the manual, and the pages that it links to
    stage_files "$ROOT/docs" "$1"
    # The changelog is one level above docs/ in the repository, but inside that folder here.
    find "$1" -name '*.md' -exec sed -i 's|\.\./CHANGELOG\.md|CHANGELOG.md|g' {} +
    sed 's|](docs/|](|g' "$ROOT/CHANGELOG.md" >"$1/CHANGELOG.md"
}

stage_licences() { # stage_licences FOLDER
    local rust
    install -m 0644 "$ROOT/LICENSE" "$1"
    bash "$HERE/notices.sh" "$TARGET" >"$1/THIRD-PARTY-NOTICES"
    # rustup's toolchains have this file; those of distributions may not.
    rust=$("${RUSTC:-rustc}" --print sysroot)/share/doc/rust/COPYRIGHT-library.html
    [ ! -f "$rust" ] || install -m 0644 "$rust" "$1/THIRD-PARTY-RUST.html"
}

debian_depends() { # debian_depends BINARY...: from their libraries and glibc symbol versions
    local glibc libraries library depends
    glibc=$(readelf --version-info "$@" | sed -n 's/.*Name: GLIBC_\([0-9][0-9.]*\).*/\1/p' |
        sort -V | tail -n 1)
    [ -n "$glibc" ] || die "the programs are not linked with glibc; build for a *-linux-gnu target"
    depends="libc6 (>= $glibc)"
    libraries=$(readelf --dynamic "$@" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' | sort -u)
    for library in $libraries; do
        case $library in
            libc.so.* | libm.so.* | libdl.so.* | librt.so.* | libpthread.so.* | ld-linux*) ;;
            libgcc_s.so.1) depends+=", libgcc-s1" ;;
            *) die "no Debian package is known for $library; add it to debian_depends in $0" ;;
        esac
    done
    echo "$depends, passwd | systemd-sysusers" # postinst creates the user with either
}

stage_deb() { # stage_deb TARBALL_TREE TREE
    local tree=$2 share=$2/usr/share depends size_kib
    PREFIX=/usr SYSCONFDIR=/etc DESTDIR=$tree sh "$1/install.sh" >/dev/null
    mv "$share/zsh/site-functions" "$share/zsh/vendor-completions"
    install -m 0644 "$HERE/debian/copyright" "$share/doc/ringbolt"
    install -D -m 0644 "$HERE/debian/lintian-overrides" "$share/lintian/overrides/ringbolt"
    gzip -9n >"$share/doc/ringbolt/changelog.gz" <<TEXT
ringbolt ($DEB_VERSION) unstable; urgency=medium

  * Ringbolt $VERSION.

 -- $MAINTAINER  $(date -u -R -d "@$SOURCE_DATE_EPOCH")
TEXT
    depends=$(debian_depends "$tree"/usr/bin/*)
    size_kib=$(du -sk --apparent-size "$tree" | cut -f 1)
    install -D -m 0755 -t "$tree/DEBIAN" "$HERE"/debian/{postinst,prerm,postrm}
    install -m 0644 "$HERE/debian/conffiles" "$tree/DEBIAN"
    (cd "$tree" && find usr -type f | sort | xargs md5sum >DEBIAN/md5sums)
    cat >"$tree/DEBIAN/control" <<TEXT
Package: ringbolt
Version: $DEB_VERSION
Architecture: $DEB_ARCH
Maintainer: $MAINTAINER
Installed-Size: $size_kib
Depends: $depends
Suggests: etcd-client
Section: database
Priority: optional
Description: key-value server that speaks the etcd v3 API
 Ringbolt serves etcdctl, kube-apiserver and other etcd clients over TCP and
 Unix sockets. It holds all data in memory and makes it durable with a
 write-ahead log.
 .
 The package also holds the backup tool ringbolt-admin, the load generator
 ringbolt-bench and the tuner ringbolt-tuning. It does not start or enable the
 service.
TEXT
}

write_tarball() { # write_tarball TREE OUTPUT
    tar -C "${1%/*}" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
        -c "${1##*/}" | gzip -n "-$GZIP_LEVEL" >"$2"
}

write_static_tarball() { # write_static_tarball TARBALL_TREE OUTPUT
    stage_static_tarball "$1" "$1-static"
    write_tarball "$1-static" "$2"
}

write_deb() { # write_deb TARBALL_TREE OUTPUT
    stage_deb "$1" "$STAGE/deb"
    "$DPKG_DEB" --root-owner-group -Zgzip "-z$GZIP_LEVEL" --build "$STAGE/deb" "$2" >/dev/null
}

write_image() { # write_image TARBALL_TREE OUTPUT
    IMAGE_NAME=$IMAGE_NAME VERSION=$VERSION OCI_ARCH=$DEB_ARCH LINKER=$LINKER GZIP_LEVEL=$GZIP_LEVEL \
        ETCD_TOOLS=$ETCD_TOOLS bash "$HERE/image.sh" "$@"
}

in_background() { # in_background COMMAND...: in a process group of its own, which clean_up can end as a whole
    set -m
    "$@" </dev/null &
    set +m
}

clean_up() {
    local job
    for job in $(jobs -p); do kill -- "-$job" 2>/dev/null || true; done
    wait
    rm -rf "$STAGE"
}

start_etcd_tools() { # sets ETCD_TOOLS and ETCD_TOOLS_JOB
    local niceness=0
    # Go then gets the core that link-time optimization leaves idle.
    [ -n "${BIN_DIR:-}" ] || niceness=19
    ETCD_TOOLS=$STAGE/etcd-tools
    in_background nice -n $niceness bash "$HERE/etcd-tools.sh" "$DEB_ARCH" "$ETCD_TOOLS" >"$STAGE/go.log" 2>&1
    ETCD_TOOLS_JOB=$!
}

await_etcd_tools() { # empties ETCD_TOOLS if there are none
    ! kill -0 "$ETCD_TOOLS_JOB" 2>/dev/null || echo "package: waiting for Go to build etcdctl and etcdutl"
    wait "$ETCD_TOOLS_JOB" && return
    cat "$STAGE/go.log" >&2
    leave_out "the image has no etcdctl and no etcdutl; to add them, fix the above and run this again"
    ETCD_TOOLS=
}

read_versions() { # sets VERSION, DEB_VERSION and IMAGE_NAME
    VERSION=$(run ringbolt --version | sed -n 's/^ringbolt Version: //p')
    [ -n "$VERSION" ] || die "$BIN_DIR/ringbolt --version names no version of Ringbolt; check BIN_DIR"
    [ "${RELEASE_TAG:-v$VERSION}" = "v$VERSION" ] || die "$BIN_DIR/ringbolt is $VERSION, not $RELEASE_TAG; check BIN_DIR"
    DEB_VERSION=${VERSION/-/\~} # a pre-release must sort before its release
    # kubeadm appends /etcd to the repository, and chooses etcd's flags by the version in the tag.
    IMAGE_NAME=$IMAGE_REPOSITORY/etcd:$(run ringbolt --version | sed -n 's/^etcd Version: //p')-ringbolt.$VERSION
}

start_package() { # start_package WRITER TARBALL_TREE FILE: gzip uses one core, so the packages are written together
    in_background "$1" "$2" "$OUT_DIR/$3"
    WRITERS+=($!)
    RESULTS+=("$3")
}

build_packages() { # fills RESULTS
    local tool name job
    choose_target
    for tool in strip readelf; do
        command -v $tool >/dev/null || die "$tool is missing; install binutils"
    done
    DPKG_DEB=$(command -v dpkg-deb || true)
    if [ -n "$DPKG_DEB" ]; then find_maintainer; else leave_out "dpkg-deb is missing, so no .deb is built; install dpkg"; fi
    if knows_library_licences; then
        start_etcd_tools
    else
        leave_out "no image is built; set LIBRARY_LICENSES to a folder with the licences of glibc and libgcc"
    fi
    find_programs
    read_versions
    name=ringbolt-$VERSION-linux-$ARCH
    echo "package: writing the packages of $name"
    stage_tarball "$STAGE/$name"
    start_package write_tarball "$STAGE/$name" "$name.tar.gz"
    if find_static_server; then start_package write_static_tarball "$STAGE/$name" "$name-static.tar.gz"; fi
    [ -z "$DPKG_DEB" ] || start_package write_deb "$STAGE/$name" "ringbolt_${DEB_VERSION}_$DEB_ARCH.deb"
    if knows_library_licences; then
        await_etcd_tools
        start_package write_image "$STAGE/$name" "$name.oci.tar"
    fi
    for job in "${WRITERS[@]}"; do wait "$job"; done
}

[ $# = 0 ] || die "there are no arguments; set the variables that $0 lists"
[ -z "${RELEASE_PARTS:-}" ] || [ -n "${RELEASE_TAG:-}" ] || die "RELEASE_PARTS needs RELEASE_TAG; set that too"
[ -z "${RELEASE_TAG:-}" ] || check_release_tag
IMAGE_REPOSITORY=${IMAGE_REPOSITORY:-localhost/ringbolt}
[[ $IMAGE_REPOSITORY =~ ^[a-z0-9]([a-z0-9._-]*[a-z0-9])?(:[0-9]+)?(/[a-z0-9]([a-z0-9._-]*[a-z0-9])?)*$ ]] ||
    die "IMAGE_REPOSITORY is '$IMAGE_REPOSITORY'; use HOST[:PORT][/PATH], in lower case"
[[ -z ${SOURCE_URL:-} || $SOURCE_URL =~ ^https?://[A-Za-z0-9._~:/%+-]+$ ]] ||
    die "SOURCE_URL is no plain address; use https://HOST/PATH, without a login"
GZIP_LEVEL=${GZIP_LEVEL:-6}
[[ $GZIP_LEVEL == [1-9] ]] || die "GZIP_LEVEL is '$GZIP_LEVEL'; use 1 to 9"
GUIDED=${GUIDED:-0}
[[ $GUIDED == [01] ]] || die "GUIDED is '$GUIDED'; use 1 or 0"
OUT_DIR=$(realpath -m "${OUT_DIR:-$ROOT/target/package}")
mkdir -p "$OUT_DIR"
# Not in OUT_DIR, whose set-group-ID bit or default ACL the packaged folders would inherit.
STAGE=$(mktemp -d)
trap clean_up EXIT
# File times come from the commit, so that the same programs give the same packages.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(last_commit %ct || date +%s)}
export SOURCE_DATE_EPOCH

RESULTS=() WRITERS=()
if [ -n "${RELEASE_PARTS:-}" ]; then assemble_release; else build_packages; fi
(cd "$OUT_DIR" && sha256sum "${RESULTS[@]}" >SHA256SUMS)
for result in "${RESULTS[@]}" SHA256SUMS; do
    echo "$OUT_DIR/$result"
done
