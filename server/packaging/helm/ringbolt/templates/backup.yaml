{{- $backup := .Values.backup }}
{{- if $backup.to }}
{{- if and (hasPrefix "file:" $backup.to) (not $backup.claimName) }}
{{- fail "backup.to is a directory: set backup.claimName to the claim that holds it" }}
{{- end }}
{{- $labels := include "ringbolt.labels" (list . "backup") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-backup
  namespace: {{ .Release.Namespace }}
  labels: {{ include "ringbolt.allLabels" (list . "backup" dict) }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{ include "ringbolt.allLabels" (list . "backup" $backup.podLabels) }}
      {{- with $backup.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "ringbolt.pod" . | nindent 6 }}
      serviceAccountName: {{ include "ringbolt.serviceAccount" (list . "backup") | quote }}
      {{- with .Values.nodeAffinity }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      containers:
        - name: backup
          {{- include "ringbolt.container" . | nindent 10 }}
          command:
            - ringbolt-admin
            - backup
            - run
            - {{ printf "--to=%s" $backup.to | quote }}
            - --endpoints={{ include "ringbolt.endpoints" . }}
            - --listen-metrics=0.0.0.0:2381
            {{- if .Values.tls.enabled }}
            - --cacert=/etc/ringbolt/tls/ca.crt
            - --cert=/etc/ringbolt/tls/tls.crt
            - --key=/etc/ringbolt/tls/tls.key
            {{- end }}
            {{- if $backup.caConfigMapName }}
            - --s3-cacert=/etc/ringbolt/s3/ca.crt
            {{- end }}
            {{- range $backup.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with $backup.extraEnv }}
          env: {{ toJson . }}
          {{- end }}
          {{- with $backup.envSecretName }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports:
            - {name: metrics, containerPort: 2381}
          resources: {{ toJson $backup.resources }}
          {{- /* No liveness probe: a restart does not help while the cluster or the store is down. */}}
          readinessProbe:
            httpGet: {port: metrics, path: /healthz}
          volumeMounts:
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/ringbolt/tls, readOnly: true}
            {{- end }}
            {{- if $backup.caConfigMapName }}
            - {name: s3, mountPath: /etc/ringbolt/s3, readOnly: true}
            {{- end }}
            {{- if $backup.claimName }}
            - {name: backups, mountPath: /backups}
            {{- end }}
            {{- range $backup.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ $backup.tlsSecretName | default (include "ringbolt.tlsSecret" .) | quote }}, defaultMode: 0440}
        {{- end }}
        {{- with $backup.caConfigMapName }}
        - {name: s3, configMap: {name: {{ quote . }}}}
        {{- end }}
        {{- with $backup.claimName }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- range $backup.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-backup
  namespace: {{ .Release.Namespace }}
  labels: {{ include "ringbolt.allLabels" (list . "backup" dict) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: metrics, port: 2381}
{{- end }}
