#!/usr/bin/env bash
# An S3 server on loopback, with TLS and one bucket. It checks signatures. Sourced after lib.sh and
# pki.sh; `peers s3` brings MinIO.

S3_PORT=${S3_PORT:-$((CLIENT_PORT + 15))}
S3_URL=https://127.0.0.1:$S3_PORT
S3_BUCKET=backups
S3_PID=
S3_FLAGS=(--s3-endpoint="$S3_URL" --s3-cacert="$WORK/s3/ca.crt")

# Nothing of the caller's account is used, and whatever looked for a metadata service would stay here.
unset "${!AWS_@}"
AWS_SECRET_ACCESS_KEY=$(od -An -N16 -tx8 /dev/urandom | tr -d ' ')
export AWS_ACCESS_KEY_ID=ringbolt-tests AWS_SECRET_ACCESS_KEY AWS_METADATA_ENDPOINT=$S3_URL
export NO_PROXY=127.0.0.1 no_proxy=127.0.0.1

s3_request() { # s3_request METHOD PATH [curl's flags]: a signed request, below the bucket
    curl -fsS --cacert "$WORK/s3/ca.crt" --aws-sigv4 aws:amz:us-east-1:s3 \
        --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
        -X "$1" "${@:3}" "$S3_URL/$S3_BUCKET$2"
}

s3_has_bucket() { s3_request GET '?location=' || s3_request PUT ''; }

start_s3() { # also starts it again, with its objects
    local dir=$WORK/s3
    if [ ! -d "$dir" ]; then
        pki_ca "$dir" ca
        pki_cert "$dir" ca s3 s3 IP:127.0.0.1
        install -D "$dir/s3.crt" "$dir/certs/public.crt"
        install -D "$dir/s3.key" "$dir/certs/private.key"
    fi
    HOME=$dir MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY \
        MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off MINIO_BROWSER=off \
        "$PEERS_DIR/s3/bin/minio" server --quiet --address="127.0.0.1:$S3_PORT" \
        --certs-dir="$dir/certs" "$dir/data" >>"$dir/log" 2>&1 &
    S3_PID=$!
    wait_for 60 "the S3 server" s3_has_bucket
}

kill_s3() {
    kill -9 "$S3_PID"
    wait "$S3_PID" 2>/dev/null || true
}

s3_admin() { "$ADMIN" "$@" "${S3_FLAGS[@]}"; } # s3_admin ARGUMENT...: the tool, pointed at this server
