# 1 or 3. It cannot be changed later.
members: 3

# Lets members without data found a new, empty cluster. Set it for the first install, which then waits
# for all members and creates the ConfigMap RELEASE-founded. From then on the ConfigMap overrules this value,
# so that members which lose their claims do not serve an empty store. Setting it to false creates it too.
bootstrap: false

# While a member is down, the chart refuses an upgrade that would restart another member. To upgrade anyway,
# set this to the Helm revision that the refusal names. It has no effect on any later upgrade.
# allowQuorumLossInRevision: 7

image:
  repository: localhost/ringbolt/etcd
  # Default: the chart's appVersion.
  tag: ""
  # Such as sha256:…, which then counts instead of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

tls:
  # Without TLS, every pod that reaches a member can read and change all data.
  enabled: true
  # A Secret with ca.crt, tls.crt and tls.key. The certificate allows serverAuth and clientAuth, and
  # names RELEASE.NAMESPACE.svc and *.RELEASE-members.NAMESPACE.svc. Clients need one of the same CA.
  secretName: ""

storage:
  # About five times the stored size, plus 128Mi. To change it later, see docs/manual/helm.md.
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
# These five are for the members, in the form that a pod has them. The runner has its own below.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
podAnnotations: {}
podLabels: {}

# Labels for all objects but the claims.
commonLabels: {}

# No pod calls the Kubernetes API, so none gets a token for it.
serviceAccount:
  create: false
  # Default: RELEASE if it is created, and otherwise "default".
  name: ""
  annotations: {}

# The Service for clients. The certificate must also name any address outside the cluster.
service:
  # Default: ClusterIP.
  type: ""
  annotations: {}

# Default: {type: RuntimeDefault}, which blocks io_uring from containerd 2.0 on. The server then uses epoll.
seccompProfile: {}
# Replaces the pods' whole security context, which has that profile and 65532 as user, group and fsGroup.
# Where the platform assigns the IDs: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
podSecurityContext: {}

# Keeps members off each other's nodes. "preferred" also runs on fewer than three nodes.
antiAffinity: required
# A constraint without a labelSelector selects the members.
topologySpreadConstraints: []
# These four apply to the backup runner too.
nodeAffinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

serviceMonitor:
  # Needs the Prometheus operator.
  enabled: false
  labels: {}
  # Default: that of Prometheus.
  interval: ""

prometheusRule:
  # Ringbolt's alert rules, for this release alone. Needs serviceMonitor.enabled.
  enabled: false
  labels: {}
  # Names, such as RingboltWritesNotDurable.
  disabledAlerts: []

backup:
  # s3://BUCKET/PREFIX, or a file:///backups/DIRECTORY on the claim below. Empty: no backups.
  to: ""
  # An existing PersistentVolumeClaim, which is mounted at /backups.
  claimName: ""
  # A Secret with variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and ETCDCTL_USER.
  envSecretName: ""
  # A ConfigMap whose ca.crt has the CAs of the S3 server. Default: the public ones.
  caConfigMapName: ""
  # A Secret like tls.secretName, with the runner's certificate. Default: that of the members.
  tlsSecretName: ""
  extraArgs: [--thin]
  extraEnv: []
  # Such as a Secret with the key that encrypts the backups.
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}
  # An account for the runner alone, such as one with a role that may write to the bucket.
  serviceAccount:
    create: false
    # Default: RELEASE-backup if it is created, and otherwise the members' account.
    name: ""
    annotations: {}
  resources:
    requests: {cpu: 50m, memory: 128Mi}
