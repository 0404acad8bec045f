#!/usr/bin/env bash
# Part of the suite `package`: lints the workflows, and assembles a release. The packages of the other
# architecture are stand-ins, because building them takes too long; the suite `arm64` checks the real ones.
#   release.sh PACKAGES      the folder with this machine's packages
# shellcheck disable=SC2016 # jq has variables too
set -euo pipefail
source tests/suites/lib.sh
need jq

PACKAGES=$1 PARTS=$WORK/parts OUT=$WORK/release
VERSION=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
TAG=$(sed -n 's/^appVersion: //p' server/packaging/helm/ringbolt/Chart.yaml)
REPOSITORY=registry.example.org:5000/team
export SOURCE_URL=https://example.org/team/ringbolt
INDEX=$OUT/ringbolt-$VERSION-index.oci.tar
declare -A OCI_ARCH_OF=([x86_64]=amd64 [aarch64]=arm64)

package() { env RELEASE_TAG="v$VERSION" IMAGE_REPOSITORY=$REPOSITORY OUT_DIR="$OUT" "$@" bash server/packaging/build.sh; }

assemble() { package RELEASE_PARTS="$PARTS" "$@"; } # assemble [VARIABLE=VALUE...]

# The images are small ones under the name of a registry, which this machine's own image does not have.
make_part() { # make_part ARCH
    local folder=$PARTS/$1 name=ringbolt-$VERSION-linux-$1 tree=$WORK/tree-$1 file
    mkdir -p "$folder" "$tree"/{bin,share/doc/ringbolt}
    for file in "$name"{,-static}.tar.gz "ringbolt_${VERSION/-/\~}_${OCI_ARCH_OF[$1]}.deb"; do
        if [ "$1" = "$(uname -m)" ]; then cp "$PACKAGES/$file" "$folder"; else echo "$file" >"$folder/$file"; fi
    done
    for file in ringbolt ringbolt-admin; do cp /bin/true "$tree/bin/$file"; done
    for file in LICENSE THIRD-PARTY-NOTICES; do echo "$1" >"$tree/share/doc/ringbolt/$file"; done
    IMAGE_NAME=$REPOSITORY/etcd:$TAG VERSION=$VERSION OCI_ARCH=${OCI_ARCH_OF[$1]} SOURCE_DATE_EPOCH=0 LINKER=cc \
        GZIP_LEVEL=1 bash server/packaging/image.sh "$tree" "$folder/$name.oci.tar"
    (cd "$folder" && sha256sum ringbolt* >SHA256SUMS)
}

check_checksums() {
    local files
    (cd "$OUT" && sha256sum --check --quiet SHA256SUMS)
    files=$(cd "$OUT" && printf '%s\n' ringbolt* | sort)
    [ "$(wc -l <<<"$files")" = 10 ] || fail "the release has not four files per architecture, an index and a chart: $files"
    cut -c 67- "$OUT/SHA256SUMS" | sort | diff - <(echo "$files") || fail "the checksums do not cover the files"
}

check_index() {
    local index arch manifest
    mkdir "$LAYOUT"
    tar -C "$LAYOUT" -xf "$INDEX"
    expect_json "$LAYOUT/index.json" --arg name "$REPOSITORY/etcd:$TAG" '[.manifests[].annotations[]] == [$name, $name]'
    expect_json "$LAYOUT/index.json" '.manifests[0].mediaType == "application/vnd.oci.image.index.v1+json"'
    index=$(blob "$LAYOUT/index.json" '.manifests[0]')
    expect_json "$index" '[.manifests[].platform | .os + "/" + .architecture] == ["linux/amd64", "linux/arm64"]'
    for arch in amd64 arm64; do
        manifest=$(blob "$index" ".manifests[] | select(.platform.architecture == \"$arch\")")
        expect_json "$(blob "$manifest" .config)" --arg arch $arch \
            '.architecture == $arch and .config.Labels["org.opencontainers.image.source"] == env.SOURCE_URL'
        blob "$manifest" '.layers[0]' >/dev/null
    done
}

check_chart() {
    tar -C "$WORK" -xzf "$OUT/ringbolt-$VERSION.tgz"
    diff -r -x values.yaml server/packaging/helm/ringbolt "$WORK/ringbolt"
    sed "s|localhost/ringbolt/etcd|$REPOSITORY/etcd|" server/packaging/helm/ringbolt/values.yaml |
        diff - "$WORK/ringbolt/values.yaml" || fail "the chart does not name the release's image"
}

check_refusals() {
    local static=$PARTS/aarch64/ringbolt-$VERSION-linux-aarch64-static.tar.gz
    mkdir "$WORK/none"
    # An empty BIN_DIR would be refused too, but later.
    fails_with "Cargo.toml has version $VERSION" package RELEASE_TAG="v$VERSION.1" BIN_DIR="$WORK/none"
    fails_with 'needs RELEASE_TAG' assemble RELEASE_TAG=
    fails_with 'use the same IMAGE_REPOSITORY' assemble IMAGE_REPOSITORY=
    fails_with 'without a login' assemble SOURCE_URL=https://user:secret@example.org/ringbolt
    echo damage >>"$static"
    fails_with 'does not match the SHA256SUMS' assemble
    rm "$static"
    fails_with "$static is missing" assemble
}

if has_peers actionlint; then
    "$PEERS_DIR/bin/actionlint" .github/workflows/*.yaml
    echo "actionlint accepts the workflows"
else
    not_checked "the workflows: actionlint cannot be built"
fi

LAYOUT=$WORK/layout
source tests/suites/package/oci.sh
for arch in x86_64 aarch64; do make_part $arch; done
assemble >/dev/null
check_checksums
check_index
check_chart
assemble OUT_DIR="$WORK/again" >/dev/null
diff "$OUT/SHA256SUMS" "$WORK/again/SHA256SUMS" || fail "a second assembly gives other files"
check_refusals
echo "a release has one image index, a chart that names it, and checksums of all its files"
