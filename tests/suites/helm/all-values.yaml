# Sets the values that only pass through to the objects. values.sh looks for each of them.
image: {tag: one, digest: "sha256:0123"}
commonLabels: {team: common, app.kubernetes.io/name: ignored}
podLabels: {role: member}
podAnnotations: {note: member}
extraEnv: [{name: ETCD_LOG_LEVEL, value: member}]
extraVolumes: [{name: member, emptyDir: {}}]
extraVolumeMounts: [{name: member, mountPath: /extra}]
serviceAccount: {create: true, annotations: {role: member}}
service: {type: NodePort, annotations: {note: clients}}
seccompProfile: {type: Localhost, localhostProfile: uring.json}
topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule}]
nodeAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    - {weight: 7, preference: {matchExpressions: [{key: disk, operator: Exists}]}}
serviceMonitor: {interval: 15s}
prometheusRule: {enabled: true, labels: {release: prometheus}, disabledAlerts: [RingboltSlowPeer]}
backup:
  podLabels: {role: backup}
  podAnnotations: {note: backup}
  extraEnv: [{name: AWS_REGION, value: backup}]
  extraVolumes: [{name: backup, emptyDir: {}}]
  extraVolumeMounts: [{name: backup, mountPath: /extra}]
  serviceAccount: {create: true, annotations: {role: backup}}
