#!/usr/bin/env bash
# Assembles a release from the packages of both architectures. Sourced by build.sh.

declare -A OCI_ARCH_OF=([x86_64]=amd64 [aarch64]=arm64)
RELEASE_ARCHES=(x86_64 aarch64)

chart_field() { sed -n "s/^$1: //p" "$HERE/helm/ringbolt/Chart.yaml"; } # chart_field KEY

check_release_tag() { # sets VERSION to that of the source
    VERSION=$(sed -n 's/^version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml")
    [ "$RELEASE_TAG" = "v$VERSION" ] ||
        die "the tag is '$RELEASE_TAG', but Cargo.toml has version $VERSION; tag v$VERSION, or change the version"
    [[ $(chart_field version) == "$VERSION" && $(chart_field appVersion) == *"-ringbolt.$VERSION" ]] ||
        die "the Helm chart is not that of $VERSION; update version and appVersion in $HERE/helm/ringbolt/Chart.yaml"
}

collect_packages() { # collect_packages ARCH: copies them to OUT_DIR, and adds them to RESULTS
    local name=ringbolt-$VERSION-linux-$1 folder=$RELEASE_PARTS/$1 file
    for file in "$name"{,-static}.tar.gz "ringbolt_${VERSION/-/\~}_${OCI_ARCH_OF[$1]}.deb" "$name.oci.tar"; do
        [ -f "$folder/$file" ] ||
            die "$folder/$file is missing; build it with RELEASE_TAG=$RELEASE_TAG PACKAGE_ARCH=$1 OUT_DIR=$folder"
        grep -qxF "$(cd "$folder" && sha256sum "$file")" "$folder/SHA256SUMS" ||
            die "$folder/$file does not match the SHA256SUMS beside it; copy or build it again"
        # A pre-release has a tilde in the name of its .deb, which hosts of downloads replace.
        cp "$folder/$file" "$OUT_DIR/${file/\~/-}"
        RESULTS+=("${file/\~/-}")
    done
}

write_image_index() { # write_image_index OUTPUT: one name for the images of all architectures
    local LAYOUT=$STAGE/index arch image named digest entries='' index
    start_layout
    for arch in "${RELEASE_ARCHES[@]}"; do
        image=$OUT_DIR/ringbolt-$VERSION-linux-$arch.oci.tar
        # The chart and the static pod in the other packages of this architecture have the same name.
        named=$(index_field "$image" org.opencontainers.image.ref.name)
        [ "$named" = "$IMAGE_NAME" ] ||
            die "the image for $arch is $named, not $IMAGE_NAME; use the same IMAGE_REPOSITORY for all steps"
        tar -C "$LAYOUT" --no-same-owner -xf "$image" blobs
        digest=$(index_field "$image" digest)
        entries+="${entries:+, }{$(platform_descriptor "${digest#sha256:}" "${OCI_ARCH_OF[$arch]}")}"
    done
    index=$(add_blob <<<"{\"schemaVersion\": 2, \"mediaType\": \"$MEDIA_TYPE.index.v1+json\", \"manifests\": [$entries]}")
    write_index "$(descriptor index.v1+json "$index")"
    archive "$LAYOUT" >"$1"
}

assemble_release() { # fills RESULTS
    local arch index=ringbolt-$VERSION-index.oci.tar chart=ringbolt-$VERSION.tgz
    IMAGE_NAME=$IMAGE_REPOSITORY/etcd:$(chart_field appVersion)
    for arch in "${RELEASE_ARCHES[@]}"; do collect_packages "$arch"; done
    write_image_index "$OUT_DIR/$index"
    stage_chart "$STAGE/chart"
    write_tarball "$STAGE/chart/ringbolt" "$OUT_DIR/$chart"
    RESULTS+=("$index" "$chart")
}
