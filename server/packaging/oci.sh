#!/usr/bin/env bash
# Writes an OCI image layout in the folder $LAYOUT. Sourced.

MEDIA_TYPE=application/vnd.oci.image

start_layout() {
    mkdir -p "$LAYOUT/blobs/sha256"
    echo '{"imageLayoutVersion": "1.0.0"}' >"$LAYOUT/oci-layout"
}

archive() { # archive FOLDER: its content as a tar stream
    (cd "$1" && tar --format=ustar --sort=name --owner=0 --group=0 --numeric-owner \
        --mtime="@$SOURCE_DATE_EPOCH" -c -- *)
}

sha256() { sha256sum | cut -d ' ' -f 1; }

add_blob() { # stores its input, and prints the hash that names it
    local hash
    hash=$(tee "$LAYOUT/blob" | sha256)
    mv "$LAYOUT/blob" "$LAYOUT/blobs/sha256/$hash"
    echo "$hash"
}

descriptor() { # descriptor KIND HASH: the fields that refer to a blob
    printf '"mediaType": "%s", "digest": "sha256:%s", "size": %d' \
        "$MEDIA_TYPE.$1" "$2" "$(stat -c %s "$LAYOUT/blobs/sha256/$2")"
}

platform_descriptor() { # platform_descriptor MANIFEST_HASH OCI_ARCH
    printf '%s, "platform": {"architecture": "%s", "os": "linux"}' "$(descriptor manifest.v1+json "$1")" "$2"
}

write_index() { # write_index DESCRIPTOR: the layout's only entry, under the name $IMAGE_NAME
    cat >"$LAYOUT/index.json" <<JSON
{
  "schemaVersion": 2,
  "mediaType": "$MEDIA_TYPE.index.v1+json",
  "manifests": [{
    $1,
    "annotations": {
      "io.containerd.image.name": "$IMAGE_NAME",
      "org.opencontainers.image.ref.name": "$IMAGE_NAME"
    }
  }]
}
JSON
}

index_field() { # index_field ARCHIVE KEY: a string of the entry that write_index has written
    tar -xOf "$1" index.json | sed -n "s/.*\"$2\": \"\([^\"]*\)\".*/\1/p"
}
