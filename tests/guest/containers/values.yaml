# The chart's values in the guest, whose emulated CPU needs a longer election timeout.
tls: {secretName: tls}
resources: {limits: {memory: 256Mi}}
extraArgs: [--heartbeat-interval=2000, --election-timeout=20000]
backup: {to: "file:///backups/store", claimName: backups}
