# 1 or 3. It cannot be changed later.
members: 3

# Lets members without data found a new, empty cluster. Set it for the first install, and unset it once
# they are ready: otherwise the loss of two claims would be answered with an empty store.
bootstrap: false

image:
  repository: localhost/ringbolt/etcd
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

tls:
  # Without TLS, every pod that reaches a member can read and change all data.
  enabled: true
  # A Secret with ca.crt, tls.crt and tls.key. The certificate allows serverAuth and clientAuth, and
  # names RELEASE.NAMESPACE.svc and *.RELEASE-members.NAMESPACE.svc. Clients need one of the same CA.
  secretName: ""

storage:
  # About three times the stored size.
  size: 8Gi
  # Default: the cluster's default class.
  className: ""

# The whole store is in memory. A member needs 1.25 × its stored size, 128 bytes per key, 32Mi, and
# 1/16 of the total for clients (at least 64Mi); see docs/manual/sizing.md. 256Mi hold 100 MB.
# Set limits.memory to the same: the member then warns at 80 %, and refuses writes before it is
# killed. Without a limit it grows into the node's memory.
resources:
  requests: {cpu: 100m, memory: 256Mi}

# Further flags, such as --quota-backend-bytes=8GiB or --auto-compaction-retention=1h.
extraArgs: []

# Keeps members off each other's nodes. "preferred" also runs on fewer than three nodes.
antiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""

serviceMonitor:
  # Needs the Prometheus operator.
  enabled: false
  labels: {}

backup:
  # s3://BUCKET/PREFIX, or a file:///backups/DIRECTORY on the claim below. Empty: no backups.
  to: ""
  # An existing PersistentVolumeClaim, which is mounted at /backups.
  claimName: ""
  # A Secret with variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and ETCDCTL_USER.
  envSecretName: ""
  # A ConfigMap whose ca.crt has the CAs of the S3 server. The image has no public ones.
  caConfigMapName: ""
  # A Secret like tls.secretName, with the runner's certificate. Default: that of the members.
  tlsSecretName: ""
  extraArgs: [--thin]
  resources:
    requests: {cpu: 50m, memory: 128Mi}
