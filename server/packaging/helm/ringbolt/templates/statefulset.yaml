{{- $name := .Release.Name }}
{{- $labels := include "ringbolt.labels" (list . "member") }}
{{- $scheme := include "ringbolt.scheme" . }}
{{- /* The data records the members and their URLs. Empty members beside it would form a second cluster. */}}
{{- $shape := printf "%d-%s" (int .Values.members) $scheme }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name) }}
{{- $stored := dig "metadata" "labels" "ringbolt/members" $shape $claim }}
{{- if ne $stored $shape }}
{{- fail (printf "the claim data-%s-0 is of a cluster of %s, not %s: members and tls.enabled cannot change. Keep them, or restore a backup into another release" $name $stored $shape) }}
{{- end }}
{{- $pod := include "ringbolt.memberPod" . }}
{{- $podHash := fromYaml $pod | toJson | sha256sum }}
{{- include "ringbolt.checkQuorum" (list . $podHash) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{ include "ringbolt.allLabels" (list . "member" dict) }}
  annotations: {ringbolt/pod-template-hash: {{ quote $podHash }}}
spec:
  replicas: {{ .Values.members }}
  serviceName: {{ $name }}-members
  {{- /* No member is ready before a quorum runs. The policy is immutable. */}}
  podManagementPolicy: Parallel
  {{- /* Without a partition, a pod that is deleted during a stuck update can return with the old template. */}}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  {{- /*
  No minReadySeconds: with the gate MaxUnavailableStatefulSet, the controller replaces at once all pods that have
  been ready for less than that. A ready member has caught up, so the next one need not wait.
  */}}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    {{- $pod }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- /* This template is immutable, so the apiserver too refuses another number of members. */}}
        labels: {ringbolt/members: {{ $shape }}}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}

{{- define "ringbolt.memberPod" }}
{{- $name := .Release.Name }}
{{- $labels := include "ringbolt.labels" (list . "member") }}
{{- $scheme := include "ringbolt.scheme" . }}
{{- $domain := include "ringbolt.domain" . }}
{{- $cluster := list }}
{{- range until (int .Values.members) }}
{{- $cluster = append $cluster (printf "%s-%d=%s://%s-%d.%s:2380" $name . $scheme $name . $domain) }}
{{- end }}
    metadata:
      labels: {{ include "ringbolt.allLabels" (list . "member" .Values.podLabels) }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "ringbolt.pod" . | nindent 6 }}
      serviceAccountName: {{ include "ringbolt.serviceAccount" (list . "member") | quote }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromYaml $labels)) }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ merge (deepCopy .) (ternary dict (pick $apart "labelSelector") (hasKey . "labelSelector")) | toJson }}
        {{- end }}
      {{- end }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity: {{ toJson . }}
        {{- end }}
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $apart }}}]
          {{- end }}
      containers:
        - name: ringbolt
          {{- include "ringbolt.container" . | nindent 10 }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- if .Values.bootstrap }}
            {{- /* The state is "new" only while the ConfigMap of founded.yaml is missing. */}}
            - name: ETCD_INITIAL_CLUSTER_STATE
              valueFrom: {configMapKeyRef: {name: {{ $name }}-founded, key: initial-cluster-state, optional: true}}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          command:
            - ringbolt
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/ringbolt/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2380
            - --initial-cluster={{ join "," $cluster }}
            {{- if not .Values.bootstrap }}
            - --initial-cluster-state=existing
            {{- end }}
            - --initial-cluster-token={{ $domain }}
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- if .Values.tls.enabled }}
            - --cert-file=/etc/ringbolt/tls/tls.crt
            - --key-file=/etc/ringbolt/tls/tls.key
            - --trusted-ca-file=/etc/ringbolt/tls/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/ringbolt/tls/tls.crt
            - --peer-key-file=/etc/ringbolt/tls/tls.key
            - --peer-trusted-ca-file=/etc/ringbolt/tls/ca.crt
            - --peer-client-cert-auth
            {{- /* The name keeps clients off the peer port. A pod's address changes, and DNS lags behind. */}}
            - --peer-cert-allowed-hostname={{ $name }}-0.{{ $domain }}
            - --peer-skip-client-san-verification
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          resources: {{ toJson .Values.resources }}
          {{- /* A member that loads its data or waits for its peers is alive. */}}
          livenessProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {port: metrics, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 15
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringbolt}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/ringbolt/tls, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ include "ringbolt.tlsSecret" . | quote }}, defaultMode: 0440}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
