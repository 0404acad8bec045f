# The chart's values on one node, whose emulated CPU needs a longer election timeout.
antiAffinity: preferred
resources: {limits: {memory: 256Mi}}
extraArgs: [--heartbeat-interval=1000, --election-timeout=10000]
backup: {to: "file:///backups/store", claimName: backups}
