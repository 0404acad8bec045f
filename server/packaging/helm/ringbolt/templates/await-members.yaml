{{- /* The install waits for this Job, which succeeds once all members serve. founded.yaml then ends the bootstrap. */}}
{{- if include "ringbolt.awaitsMembers" . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-await
  namespace: {{ .Release.Namespace }}
  labels: {{ include "ringbolt.allLabels" (list . "await" dict) }}
  annotations:
    helm.sh/hook: post-install
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- /* Helm's timeout ends the wait. These limits only remove the Job of an install that has timed out. */}}
  backoffLimit: 100
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      {{- /* With the members' labels, a network policy that admits them admits this pod too. */}}
      labels: {{ include "ringbolt.allLabels" (list . "await" .Values.podLabels) }}
    spec:
      {{- include "ringbolt.pod" . | nindent 6 }}
      serviceAccountName: {{ include "ringbolt.serviceAccount" (list . "member") | quote }}
      {{- with .Values.nodeAffinity }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      restartPolicy: OnFailure
      containers:
        - name: await
          {{- include "ringbolt.container" . | nindent 10 }}
          command:
            - ringbolt-admin
            - status
            - --endpoints={{ include "ringbolt.endpoints" . }}
            {{- if .Values.tls.enabled }}
            - --cacert=/etc/ringbolt/tls/ca.crt
            - --cert=/etc/ringbolt/tls/tls.crt
            - --key=/etc/ringbolt/tls/tls.key
            {{- end }}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {cpu: 500m, memory: 128Mi}
      {{- if .Values.tls.enabled }}
          volumeMounts:
            - {name: tls, mountPath: /etc/ringbolt/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: {{ include "ringbolt.tlsSecret" . | quote }}, defaultMode: 0440}
      {{- end }}
{{- end }}
