#!/usr/bin/env bash
# TLS from outside, with etcdctl, curl and openssl. The parts that etcd shares run against etcd too,
# with the same expectations; in the quick tier only two of them. An argument names a single part.
set -euo pipefail
source tests/suites/lib.sh
need curl openssl
peers etcd
source tests/lib/members.sh
source tests/lib/pki.sh

RINGBOLT=$BIN
PKI=$WORK/pki
LOCAL=IP:127.0.0.1,DNS:localhost
# Servers and clients run in $WORK, so files have short names.
cd "$WORK"
SERVER=(--cert-file=pki/server.crt --key-file=pki/server.key)
PEER=(--peer-cert-file=pki/server.crt --peer-key-file=pki/server.key)
CLIENT_SCHEME=https
export ETCDCTL_CACERT=pki/ca.crt ETCDCTL_CERT=pki/client.crt ETCDCTL_KEY=pki/client.key
# The lowest security level lets curl present weak certificates and offer old versions.
printf '%s\n' openssl_conf=init '[init]' ssl_conf=ssl '[ssl]' system_default=weak '[weak]' \
    CipherString=DEFAULT:@SECLEVEL=0 >weak.cnf

is_ours() { [ "$BIN" = "$RINGBOLT" ]; }

launch_alone() { # launch_alone FLAG...: m1 on an empty directory, with a short first election
    [ -n "${KEEP_DATA:-}" ] || rm -rf m1
    launch 1 --initial-cluster="$(initial_cluster 1)" --heartbeat-interval=10 --election-timeout=100 "$@"
}

serve() { launch_alone "$@" && await_ready 1; }

halt() { kill_members "${@:-1}"; }

# fetch NAME [CURL_OPTION...]: /version of m1 or $URL, with that certificate, or with none for "-".
fetch() {
    local options=(--cacert pki/ca.crt --noproxy '*' --http1.1)
    [ "$1" = - ] || options+=(--cert "pki/$1.crt" --key "pki/$1.key")
    OPENSSL_CONF=weak.cnf curl -fsS --max-time "$PATIENCE" "${options[@]}" "${@:2}" \
        "${URL:-$(client_url 1)}/${ROUTE:-version}" 2>&1
}

admits() { # admits NAME [CURL_OPTION...]
    local output
    output=$(fetch "$@") || fail "${BIN##*/} does not admit $*: $output"
    [[ $output == *etcdserver* ]] || fail "${BIN##*/} answers $* with: $output"
}

# curl's codes for a failed handshake and for a connection that ends without a response. It has 60
# and 98 for the alerts that its own certificate has expired or is missing.
is_cut_off() {
    local status=0
    fetch "$@" >fetched || status=$?
    [[ $status =~ ^(35|52|55|56|60|98)$ ]]
}

rejects() { is_cut_off "$@" || fail "${BIN##*/} does not reject $*: $(cat fetched)"; }

admits_each() { local name; for name in "$@"; do admits "$name" && admits "$name" --tls-max 1.2; done; }

rejects_each() { local name; for name in "$@"; do rejects "$name" && rejects "$name" --tls-max 1.2; done; }

refuses_start() { # refuses_start PATTERN FLAG...
    launch_alone "${@:2}"
    await_exit 1 1
    grep '"fatal"' m1/log | grep -qE -- "$1" || fail "${BIN##*/} did not refuse with '$1'"
}

count() { grep -c -- "$1" m1/log || true; } # count PATTERN: lines in the log of m1

has_logged() { [ "$(count "$2")" -ge "$1" ]; } # has_logged TIMES PATTERN

# served OPTION...: what `openssl x509` says about the certificate that m1 presents. etcd reads its
# files again only for a client that sends a server name.
served() {
    openssl s_client -connect "127.0.0.1:$((CLIENT_PORT + 2))" -servername localhost </dev/null 2>/dev/null |
        openssl x509 -noout "$@"
}

append() { cat "pki/$2.crt" >>"pki/$1.crt"; } # append NAME ISSUER: makes NAME's file a chain

make_certificates() {
    pki_ca "$PKI" ca
    pki_ca "$PKI" foreign-ca
    pki_cert "$PKI" ca server server $LOCAL
    pki_cert "$PKI" ca client client DNS:client.test
    pki_cert "$PKI" foreign-ca foreign client $LOCAL
    pki_cert "$PKI" ca revoked revoked $LOCAL
    pki_crl "$PKI" ca "$PKI/crl" revoked
    pki_cert "$PKI" ca rsa rsa $LOCAL rsa2048
    pki_cert "$PKI" ca rsa1024 rsa1024 $LOCAL rsa1024
    for kind in p384 p521 ed25519; do pki_cert "$PKI" ca $kind $kind $LOCAL $kind; done
    PKI_DAYS=-1 pki_cert "$PKI" ca expired expired $LOCAL
    pki_cert "$PKI" ca wildcard wildcard 'DNS:*.wild.test'
    pki_cert "$PKI" ca by-name by-name IP:192.0.2.1,DNS:localhost
    pki_cert "$PKI" ca elsewhere elsewhere IP:192.0.2.1
    pki_cert "$PKI" ca second-address second-address IP:127.0.0.2
    pki_cert "$PKI" ca nameless client.test ''
}

make_unusual_certificates() {
    local ca=basicConstraints=critical,CA:TRUE
    pki_issue "$PKI" ca version1 version1 '' # version 3 from OpenSSL 3.2 on
    pki_issue "$PKI" ca no-usage no-usage basicConstraints=CA:FALSE
    pki_issue "$PKI" ca any-usage any-usage extendedKeyUsage=anyExtendedKeyUsage
    pki_issue "$PKI" ca server-only server-only extendedKeyUsage=serverAuth
    pki_issue "$PKI" ca critical critical 1.2.3.4=critical,ASN1:NULL
    pki_issue "$PKI" pinned pinned pinned $ca$'\n'subjectAltName=$LOCAL
    pki_issue "$PKI" impostor impostor ca $ca # the name of the real CA
    pki_issue "$PKI" rsa-ca rsa-ca rsa-ca $ca rsa2048
    pki_issue "$PKI" short short short $ca,pathlen:0
    pki_issue "$PKI" narrow narrow narrow $ca$'\nnameConstraints=critical,permitted;DNS:in.test'
    PKI_DAYS=-1 pki_ca "$PKI" old-ca
    pki_ca "$PKI" middle ca
    pki_ca "$PKI" anchor foreign-ca
    pki_ca "$PKI" deep short
    for issuer in middle anchor old-ca impostor client version1 deep rsa-ca; do
        pki_cert "$PKI" $issuer below-$issuer below-$issuer $LOCAL
        append below-$issuer $issuer
    done
    pki_cert "$PKI" narrow inside inside DNS:a.in.test
    pki_cert "$PKI" narrow outside outside DNS:a.out.test
    resign sha1 -sha1
    resign pss -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
    cat pki/{old-ca,ca,pinned,anchor,short,narrow,rsa-ca}.crt >pki/bundle.crt
}

resign() { # resign NAME OPTION...: the certificate of "client", signed by rsa-ca with these options
    cp pki/client.key "pki/$1.key"
    pki_quiet x509 -req -in pki/client.csr -extfile pki/client.ext -CA pki/rsa-ca.crt \
        -CAkey pki/rsa-ca.key -set_serial 1 -out "pki/$1.crt" "${@:2}"
}

client_certificates() { # a CA file requires them, also without --client-cert-auth
    [ -f pki/bundle.crt ] || make_unusual_certificates
    serve "${SERVER[@]}" --trusted-ca-file=pki/bundle.crt --client-crl-file=pki/crl
    rejects expired
    ! is_ours || expect_log 1 'certificate has expired on'
    admits_each client rsa p384 p521 ed25519 version1 no-usage any-usage ca pinned below-middle \
        below-anchor below-rsa-ca pss inside
    rejects_each - foreign revoked expired server-only critical impostor below-impostor below-old-ca \
        below-client below-version1 below-deep outside sha1
    if is_ours; then rejects_each rsa1024; else admits_each rsa1024; fi
    URL=$(CLIENT_SCHEME=http client_url 1) rejects -
    ETCDCTL_CERT=pki/version1.crt ETCDCTL_KEY=pki/version1.key put 1 key value
    expect_value 1 key value
    halt
}

# Each row has the subtrees of a CA, and the names of a certificate that it admits and of one that it
# does not. A directory name is not checked, so it may not be critical.
name_constraints() {
    local row subtrees good bad n=0 ca=$'basicConstraints=critical,CA:TRUE\nnameConstraints='
    serve "${SERVER[@]}" --trusted-ca-file=pki/ca.crt
    for row in 'permitted;URI:a.test URI:spiffe://a.test/app URI:spiffe://b.test/a.test' \
        'excluded;URI:b.test URI:https://a.test:1 URI:urn:a' \
        'permitted;email:a.test email:ada@a.test email:ada@b.test' \
        'excluded;DNS:bad.a.test DNS:127.0.0.1,DNS:*.etcd DNS:*.a.test' \
        'permitted;IP:10.0.0.0/255.0.0.0 IP:10.0.0.1,DNS:a.test IP:::1' \
        'permitted;DNS:a.test,permitted;dirName:name DNS:a.test DNS:b.test'; do
        read -r subtrees good bad <<<"$row"
        n=$((n + 1))
        pki_issue "$PKI" ca narrow$n narrow$n "$ca$subtrees"$'\n[name]\nO=Corp'
        pki_cert "$PKI" narrow$n good$n good "$good" && append good$n narrow$n
        pki_cert "$PKI" narrow$n bad$n bad "$bad" && append bad$n narrow$n
        admits good$n
        rejects bad$n
    done
    halt
}

# asks NAME OPTION...: /version of m1, with that server name in the ClientHello. curl cannot send these.
asks() {
    local output
    output=$(printf 'GET /version HTTP/1.0\r\n\r\n' | timeout "$PATIENCE" openssl s_client -quiet \
        -connect "127.0.0.1:$((CLIENT_PORT + 2))" -servername "$@" 2>&1) || true
    [[ $output == *etcdserver* ]]
}

server_names() { # the name decides nothing. Neither server has X448, so that causes a second ClientHello
    local name option own=(-cert pki/client.crt -key pki/client.key)
    serve "${SERVER[@]}" --trusted-ca-file=pki/ca.crt
    for name in etcd.1 localhost:2379 '[::1]'; do
        for option in -tls1_3 -tls1_2 -groups=X448:P-256 -split_send_frag=100; do
            asks "$name" "${own[@]}" "$option" || fail "${BIN##*/} refuses the name $name with $option"
        done
    done
    for option in -tls1_3 -tls1_2; do
        ! asks etcd.1 "$option" || fail "${BIN##*/} needs no certificate with $option"
        ! asks etcd.1 -cert pki/foreign.crt -key pki/foreign.key "$option" ||
            fail "${BIN##*/} admits a stranger with $option"
    done
    asks etcd.1 "${own[@]}" || fail "${BIN##*/} no longer answers"
    halt
}

allowed_hostnames() {
    serve "${SERVER[@]}" --trusted-ca-file=pki/ca.crt --client-cert-auth \
        --client-cert-allowed-hostname=client.test,a.wild.test,127.0.0.1
    admits_each client wildcard server
    rejects_each nameless elsewhere
    halt
}

system_cas() {
    mkdir -p system && cp pki/foreign-ca.crt system/
    SSL_CERT_FILE=pki/ca.crt SSL_CERT_DIR=system serve "${SERVER[@]}" --client-cert-auth
    admits_each client foreign
    rejects_each -
    halt
    SSL_CERT_FILE=pki/ca.crt SSL_CERT_DIR=missing serve "${SERVER[@]}" --client-cert-auth
    admits client
    rejects foreign
    halt
}

# The server's files in each form. Both servers read them again without a restart.
key_formats() {
    local form
    pki_quiet rsa -traditional -in pki/rsa.key -out pki/pkcs1.key
    { openssl ecparam -name secp384r1 && openssl ec -in pki/p384.key 2>/dev/null; } >pki/sec1.key
    { openssl x509 -text -in pki/p521.crt && cat pki/ca.crt pki/p521.key; } | sed 's/$/\r/' >pki/all.pem
    cp pki/server.crt own.crt && cp pki/server.key own.key
    serve --cert-file=own.crt --key-file=own.key
    for form in rsa:rsa.crt:pkcs1.key p384:p384.crt:sec1.key p521:all.pem:all.pem \
        ed25519:ed25519.crt:ed25519.key rsa:rsa.crt:rsa.key; do
        IFS=: read -ra form <<<"$form"
        cp "pki/${form[1]}" own.crt && cp "pki/${form[2]}" own.key
        ! is_ours || kill -HUP "${PIDS[1]}"
        wait_for "$PATIENCE" "${BIN##*/} to serve ${form[*]}" serves "${form[0]}"
        URL=https://localhost:$((CLIENT_PORT + 2)) admits_each -
    done
    halt
}

serves() { [[ $(served -subject) == *[=\ ]"$1" ]]; } # serves CN

one_certificate_for_everything() { # as `openssl req -x509` makes it: self-signed, with CA:TRUE
    pki_issue "$PKI" single single single basicConstraints=critical,CA:TRUE$'\n'subjectAltName=$LOCAL
    serve --cert-file=pki/single.crt --key-file=pki/single.key --trusted-ca-file=pki/single.crt
    ETCDCTL_CACERT=pki/single.crt ETCDCTL_CERT=pki/single.crt ETCDCTL_KEY=pki/single.key put 1 key value
    admits single --cacert pki/single.crt
    rejects client --cacert pki/single.crt
    halt
}

versions_and_suites() {
    serve "${SERVER[@]}" --tls-min-version=TLS1.3
    admits -
    rejects - --tls-max 1.2
    halt
    serve "${SERVER[@]}" --tls-max-version=TLS1.2 \
        --cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_CBC_SHA
    admits - --ciphers ECDHE-ECDSA-AES256-GCM-SHA384
    rejects - --ciphers ECDHE-ECDSA-CHACHA20-POLY1305
    rejects - --tlsv1.3
    rejects - --tlsv1.0 --tls-max 1.1
    ! is_ours || expect_log 1 'ignoring cipher suites.*TLS_RSA_WITH_AES_128_CBC_SHA'
    halt
}

other_listeners() {
    local metrics=https://127.0.0.1:$((CLIENT_PORT + 4))
    serve "${SERVER[@]}" --trusted-ca-file=pki/ca.crt --listen-metrics-urls="$metrics" \
        --listen-client-urls="$(client_url 1),unixs://localhost:1"
    wait_for "$PATIENCE" "a write over unixs" "$ETCDCTL" --endpoints=unixs://localhost:1 put key value
    rejects foreign --unix-socket localhost:1
    wait_for "$PATIENCE" "the metrics" has_metrics "$metrics"
    URL=$metrics rejects_each - foreign
    halt
    rm -f localhost:1
}

has_metrics() { URL=$1 ROUTE=metrics fetch server | grep '^etcd_server_has_leader 1'; }

peer_listener() {
    local flags=("${SERVER[@]}" "${PEER[@]}" --peer-trusted-ca-file=pki/ca.crt)
    local PEERS_OVER=tls URL
    URL=$(peer_url 1)
    serve "${flags[@]}" --peer-crl-file=pki/crl
    admits_each server by-name nameless
    rejects_each - foreign revoked elsewhere wildcard
    admits second-address --interface 127.0.0.2
    rejects second-address
    halt
    serve "${flags[@]}" --peer-skip-client-san-verification --peer-cert-allowed-cn=elsewhere,wildcard
    admits_each elsewhere wildcard
    rejects_each server
    halt
}

auto_tls() {
    local certificate=m1/data/fixtures/client/cert.pem first
    serve --auto-tls
    admits - --cacert $certificate
    [ "$(stat -c %a m1/data/fixtures/client/key.pem)" = 600 ] || fail "the key is not private"
    first=$(served -fingerprint)
    halt
    KEEP_DATA=1 serve --auto-tls
    [ "$(served -fingerprint)" = "$first" ] || fail "${BIN##*/} made a new certificate"
    ! is_ours || [ "$(count 'invalid file')" = 0 ] || fail "the folder of auto-TLS causes a warning"
    halt
}

wrong_settings() {
    refuses_start 'TLS key/cert \(--cert-file, --key-file\) must be provided for client url'
    PEERS_OVER=tls refuses_start 'cannot listen on TLS for .*: KeyFile and CertFile' "${SERVER[@]}"
    refuses_start 'open missing: no such file or directory' --cert-file=missing --key-file=pki/server.key
    refuses_start 'private key does not match public key' --cert-file=pki/server.crt --key-file=pki/client.key
    refuses_start 'should be greater than 0' --auto-tls --self-signed-cert-validity=0
    CLIENT_SCHEME=http serve --cert-file=missing --key-file=missing --client-cert-auth
    expect_log 1 'scheme is http or unix while key and cert files are present' >/dev/null
    expect_log 1 'scheme is http or unix while --client-cert-auth is enabled' >/dev/null
    halt
}

unusable_files() {
    pki_quiet rsa -traditional -aes128 -passout pass:word -in pki/rsa.key -out pki/encrypted.key
    refuses_start '--key-file pki/encrypted.key: the key is encrypted' \
        --cert-file=pki/rsa.crt --key-file=pki/encrypted.key
    refuses_start '--cert-file pki/rsa1024.crt: .* RSA key of 1024 bits' \
        --cert-file=pki/rsa1024.crt --key-file=pki/rsa1024.key
    refuses_start '--trusted-ca-file .* RSA key of 1024 bits' "${SERVER[@]}" --trusted-ca-file=pki/rsa1024.crt
    refuses_start '--client-crl-file pki/ca.crt: not a CRL' "${SERVER[@]}" --client-crl-file=pki/ca.crt
    refuses_start '--cipher-suites: none of' "${SERVER[@]}" --cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA
    [ ! -e m1/data ] || fail "a refused start made the data directory"
    serve --cert-file=pki/expired.crt --key-file=pki/expired.key
    expect_log 1 'certificate has expired.*pki/expired.crt'
    halt
}

publish() { # publish NAME CA...: swaps the directory behind secret/, as Kubernetes does
    local directory ca
    directory=$(mktemp -d secret/..version.XXXX) # mktemp puts its own letters there
    cp "pki/$1.crt" "$directory/tls.crt" && cp "pki/$1.key" "$directory/tls.key"
    for ca in "${@:2}"; do cat "pki/$ca.crt"; done >"$directory/ca.crt"
    ln -s "${directory#secret/}" secret/..next && mv -T secret/..next secret/..data
}

replace() { cp "$1" next && mv next "$(realpath "$2")"; } # replace FROM TO: in one step

reload() { # one connection, made before the first change, must outlive all of them
    local file watcher reloads
    mkdir secret
    publish server ca
    for file in tls.crt tls.key ca.crt; do ln -s "..data/$file" "secret/$file"; done
    pki_crl "$PKI" ca revocations
    serve --cert-file=secret/tls.crt --key-file=secret/tls.key --trusted-ca-file=secret/ca.crt \
        --client-crl-file=revocations
    ETCDCTL_CERT=pki/revoked.crt ETCDCTL_KEY=pki/revoked.key \
        "$ETCDCTL" --endpoints="$(client_url 1)" watch key --rev=1 >events 2>&1 &
    watcher=$!
    put 1 key before
    wait_for "$PATIENCE" "the first event" grep before events
    rejects foreign

    publish p384 ca foreign-ca
    wait_for "$PATIENCE" "the swap to be seen" has_logged 2 'reloaded files'
    serves p384 || fail "the old certificate is still served"
    admits foreign

    head -c 300 pki/ca.crt >half
    replace half secret/ca.crt
    replace pki/p521.crt secret/tls.crt # without its key
    pki_crl "$PKI" ca revocations.der revoked
    replace pki/ca.crl.pem revocations
    wait_for "$PATIENCE" "both failures" has_logged 2 'failed to reload'
    wait_for "$PATIENCE" "the revocation" is_cut_off revoked
    serves p384 || fail "half of a pair is served"
    admits_each client foreign

    replace pki/p521.key secret/tls.key
    replace pki/ca.crt secret/ca.crt
    wait_for "$PATIENCE" "the whole pair and bundle" has_logged 5 'reloaded files'
    serves p521 || fail "the completed pair is not served"
    rejects foreign
    [ "$(count 'failed to reload')" = 2 ] || fail "a failure was logged more than once"
    reloads=$(count 'reloaded files')
    kill -HUP "${PIDS[1]}"
    wait_for "$PATIENCE" "SIGHUP to reload each file" has_logged $((reloads + 3)) 'reloaded files'
    # Its certificate is revoked, so the watcher cannot have connected again.
    put 1 key after
    wait_for "$PATIENCE" "the event on the old connection" grep after events
    kill $watcher
    stop_members 1
}

cluster() { # mutual TLS between three members, which dial with certificates of their own
    local PEERS_OVER=tls n
    for n in 1 2 3; do
        pki_issue "$PKI" ca listens$n member extendedKeyUsage=serverAuth$'\n'subjectAltName=$LOCAL
        pki_issue "$PKI" ca dials$n member extendedKeyUsage=clientAuth$'\n'subjectAltName=DNS:localhost
    done
    local FLAGS=("${SERVER[@]}" --peer-trusted-ca-file=pki/ca.crt --peer-cert-allowed-cn=member
        '--peer-cert-file=pki/listens{n}.crt' '--peer-key-file=pki/listens{n}.key'
        '--peer-client-cert-file=pki/dials{n}.crt' '--peer-client-key-file=pki/dials{n}.key')
    rm -rf m?
    start_cluster 1 2 3
    put 1 key value
    expect_same_contents 1 2 3

    # The third member returns with its data, but with the certificate of another CA.
    stop_members 3
    put 1 key secret-value
    pki_cert "$PKI" foreign-ca stranger member $LOCAL
    launch 3 --initial-cluster="$(initial_cluster 3)" --peer-{client-,}cert-file=pki/stranger.crt \
        --peer-{client-,}key-file=pki/stranger.key
    for n in 1 2; do
        expect_log $n 'rejected connection on peer endpoint.*unknown authority'
        expect_log $n 'cannot reach peer.*unknown authority'
    done
    halt 3
    ! grep -raq secret-value m3/data || fail "the stranger received a write"
    restart 3
    expect_value 3 key secret-value
    grep -raq secret-value m3/data || fail "the search for the value finds nothing"
    halt 1 2 3
}

auto_tls_cluster() {
    local PEERS_OVER=tls FLAGS=("${SERVER[@]}" --peer-auto-tls)
    rm -rf m?
    start_cluster 1 2
    put 1 key value
    expect_value 2 key value
    halt 1 2
}

SHARED=(client_certificates name_constraints server_names allowed_hostnames system_cas key_formats
    one_certificate_for_everything versions_and_suites other_listeners peer_listener auto_tls
    wrong_settings)
QUICK_SHARED=(client_certificates peer_listener) # etcd is slow to start
OURS_ONLY=(unusable_files reload cluster auto_tls_cluster)

make_certificates
for part in "${SHARED[@]}" "${OURS_ONLY[@]}"; do
    [ "${1:-$part}" = "$part" ] || continue
    servers=("$RINGBOLT")
    [[ " $(by_tier "${QUICK_SHARED[*]}" "${SHARED[*]}") " != *" $part "* ]] || servers=("$PEERS_DIR/bin/etcd" "$RINGBOLT")
    for BIN in "${servers[@]}"; do "$part"; done
    echo "${part//_/ }: ${servers[*]##*/}"
    has_run=1
done
[ -n "${has_run:-}" ] || fail "no part $1; there are: ${SHARED[*]} ${OURS_ONLY[*]}"
