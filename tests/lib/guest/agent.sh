#!/usr/bin/env bash
# Runs in the guest, and executes the scripts that machine.sh sends over a virtio port.
# A request is a time limit and a script. A response is the exit status, the standard output and
# the standard error. Each field ends with a zero byte.

until port=$(compgen -G '/dev/vport*'); do sleep 1; done
exec 3<>"$port"
count=0
while read -r -d '' -u 3 seconds && IFS= read -r -d '' -u 3 script; do
    # Each script has its own files, because it may leave a process that still writes.
    output=/run/guest-agent.$((++count))
    timeout --verbose -k 10 "$seconds" bash -euo pipefail -c "$script" >"$output.1" 2>"$output.2" 3>&-
    printf '%s\0' $? "$(<"$output.1")" "$(<"$output.2")" >&3
done
