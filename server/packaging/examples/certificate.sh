#!/bin/sh
# Makes NAME.crt and NAME.key in the working directory, valid for a year. The first call also makes
# their CA, ca.crt and ca.key. A later call with the same NAME renews the certificate.
set -eu
umask 077

die() {
    echo "certificate.sh: $*" >&2
    exit 1
}

new_key() { [ -e "$1" ] || openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$1"; }

case ${1-} in
    '' | -* | ca | *[!A-Za-z0-9._-]*)
        die "usage: NAME [ADDRESS_OR_HOST...]. NAME is the CN: letters, digits and ._-, but not ca" ;;
esac
name=$1
shift
extensions='keyUsage=critical,digitalSignature
extendedKeyUsage=serverAuth,clientAuth'
separator='
subjectAltName='
for host in "$@"; do
    case $host in
        '' | *[!A-Za-z0-9.:*-]*) die "'$host' is no address or host name" ;;
        *:*:*) kind=IP ;;
        *:*) die "give '$host' without its port" ;;
        *[!0-9.]*) kind=DNS ;;
        *) kind=IP ;;
    esac
    extensions=$extensions$separator$kind:$host separator=,
done

if [ ! -e ca.crt ]; then
    new_key ca.key
    openssl req -new -x509 -key ca.key -subj '/CN=Ringbolt CA' -days 3650 -out ca.crt \
        -addext keyUsage=critical,keyCertSign,cRLSign
fi
[ -e ca.key ] || die "ca.crt is here without its ca.key; run this where the CA was made"
new_key "$name.key"
openssl req -new -key "$name.key" -subj "/CN=$name" -out "$name.csr"
echo "$extensions" | openssl x509 -req -in "$name.csr" -CA ca.crt -CAkey ca.key -days 365 \
    -set_serial "0x1$(openssl rand -hex 8)" -extfile /dev/stdin -out "$name.crt.new"
mv "$name.crt.new" "$name.crt"
rm "$name.csr"
chmod 0644 ca.crt "$name.crt"
