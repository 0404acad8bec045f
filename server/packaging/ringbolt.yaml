# Configuration of ringbolt.service. After a change: systemctl restart ringbolt
#
# The keys are etcd's, and `man ringbolt` lists them all. While this file is in use, other flags
# and ETCD_* variables are ignored.

name: one
data-dir: /var/lib/ringbolt

# These listeners have no TLS: until authentication is enabled, every client that reaches one has
# full access, and every local user reaches 127.0.0.1. To serve other machines, set cert-file,
# key-file, trusted-ca-file and client-cert-auth under client-transport-security, add an https
# address to listen-client-urls and make it the only one in advertise-client-urls.
# An etcd on this machine uses the same two ports: stop it, or choose others here.
listen-client-urls: http://127.0.0.1:2379,unix:///run/ringbolt/client.sock
advertise-client-urls: http://127.0.0.1:2379
listen-peer-urls: http://127.0.0.1:2380

# The socket admits the user ringbolt and root. This mode also admits the group ringbolt.
#unix-socket-mode: "0660"

# What an acknowledged write survives: safe (power loss), unsafe-no-fsync (a crash of the
# process) or memory (nothing).
#fsync: safe

# Writes are refused above this size. The default is 2 GiB. All data is in memory: provide 1.25
# times the stored size and the memory budget, and the rest of the sum in manual/sizing.md.
#quota-backend-bytes: 2GiB

# Refuses the writes below one prefix, so that they cannot fill the quota. bytes counts the live
# keys, and history-bytes their old versions until a compaction. A change of these needs
# only: systemctl reload ringbolt
#limit:
#  - /registry/events/,keys=100000,bytes=256MiB,history-bytes=256MiB,writes-per-second=500

# History grows until it is compacted. kube-apiserver compacts by itself; other clients need this.
#auto-compaction-retention: 1h

# For Kubernetes: progress notifications every five seconds.
#watch-progress-notify-interval: 5s

# A second store in the same process, with its own WAL, listeners and fsync mode.
#keyspace:
#  - events,listen-client-urls=unix:///run/ringbolt/events.sock,fsync=unsafe-no-fsync

# debug, info, warn or error. The log goes to the journal: journalctl -u ringbolt
#log-level: info
