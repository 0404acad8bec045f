#!/bin/sh
# Installs Ringbolt from the unpacked tarball that holds this script. Starts nothing.
set -eu

usage() {
    cat <<TEXT
usage: [PREFIX=DIR] [SYSCONFDIR=DIR] [DESTDIR=DIR] $0
  PREFIX      programs, unit, man pages and completions (default: /usr/local)
  SYSCONFDIR  holds ringbolt/ringbolt.yaml, which is never overwritten
              (default: /etc for the prefixes /usr and /usr/local, else PREFIX/etc)
  DESTDIR     staging directory that is put before every path
TEXT
}

die() {
    echo "install.sh: $*" >&2
    exit 1
}

case ${1-} in
    '') ;;
    -h | --help) usage; exit 0 ;;
    *) usage >&2; exit 2 ;;
esac

here=$(dirname "$0")
[ -f "$here/bin/ringbolt" ] || die "no bin/ringbolt beside this script; run the one in the tarball"

prefix=${PREFIX:-/usr/local}
prefix=${prefix%/}
case $prefix in
    /usr | /usr/local) sysconfdir=${SYSCONFDIR:-/etc} ;;
    *) sysconfdir=${SYSCONFDIR:-$prefix/etc} ;;
esac
# Both paths go into the unit's ExecStart, where other characters have a meaning.
for path in "$prefix/" "$sysconfdir"; do
    case $path in
        [!/]* | *[!A-Za-z0-9/._+-]*)
            die "'$path': PREFIX and SYSCONFDIR must be absolute, of letters, digits and /._+-" ;;
    esac
done
destdir=${DESTDIR-}
config=$sysconfdir/ringbolt/ringbolt.yaml
unit=$prefix/lib/systemd/system/ringbolt.service

umask 022
for directory in "$destdir$prefix/bin" "$destdir$sysconfdir/ringbolt"; do
    { mkdir -p "$directory" && [ -w "$directory" ]; } ||
        die "cannot write to $directory; run this as root, or set PREFIX to a directory of yours"
done

# install(1) unlinks the old file first, so a running server is not disturbed.
install -m 0755 "$here"/bin/* "$destdir$prefix/bin"
(cd "$here" && find lib share -type f) | while read -r file; do
    install -D -m 0644 "$here/$file" "$destdir$prefix/$file"
done
mkdir -p "$(dirname "$destdir$unit")"
# The static tarball has no ringbolt-admin, and so no unit for backups.
services=ringbolt
[ ! -f "$here/ringbolt-backup.service.in" ] || services="$services ringbolt-backup"
for name in $services; do
    sed -e "s|@BINDIR@|$prefix/bin|" -e "s|@SYSCONFDIR@|$sysconfdir|" \
        "$here/$name.service.in" >"$destdir$(dirname "$unit")/$name.service"
done
if [ -e "$destdir$config" ] || [ -L "$destdir$config" ]; then
    echo "Kept $destdir$config; the sample is in $prefix/share/doc/ringbolt/examples."
else
    install -m 0644 "$here/share/doc/ringbolt/examples/ringbolt.yaml" "$destdir$config"
fi

# systemd finds a unit by name only below these prefixes.
case $prefix in
    /usr | /usr/local) service=ringbolt ;;
    *) service=$unit ;;
esac
if command -v systemctl >/dev/null; then
    cat <<TEXT
Installed Ringbolt in $destdir$prefix. To run it as a service, review $config, then as root:
  systemd-sysusers $prefix/lib/sysusers.d/ringbolt.conf
  install -d -o ringbolt -g ringbolt -m 0700 /var/lib/ringbolt
  systemctl daemon-reload
  systemctl enable --now $service
After an upgrade: systemctl daemon-reload && systemctl try-restart $services
TEXT
else
    cat <<TEXT
Installed Ringbolt in $destdir$prefix. This system has no systemd. Review $config,
and have your service manager run this as a user who owns /var/lib/ringbolt and /run/ringbolt:
  $prefix/bin/ringbolt --config-file=$config
TEXT
fi
echo "The manual is in $prefix/share/doc/ringbolt/manual."
