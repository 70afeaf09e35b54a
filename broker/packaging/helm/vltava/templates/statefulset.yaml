{{- $name := include "vltava.name" . }}
{{- $host := printf "$(POD_NAME).%s" (include "vltava.podDomain" .) }}
{{- $store := .Values.store | default dict }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "vltava.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-headless
  # No pod is ready until a majority runs, and a new cluster needs all of them.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels: {{- include "vltava.brokerLabels" . | nindent 6 }}
  # Nothing in here may depend on the number of replicas, or scaling would restart all pods.
  template:
    metadata:
      labels: {{ merge (include "vltava.brokerLabels" . | fromYaml) (.Values.podLabels | default dict) | toJson }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "vltava.pod" . | nindent 6 }}
        {{- with $store.caSecret }}
        - name: store-ca
          secret:
            secretName: {{ quote . }}
            items: [{ key: ca.crt, path: ca.crt }]
            defaultMode: 288
        {{- end }}
        {{- with $store.existingClaim }}
        - name: store
          persistentVolumeClaim:
            claimName: {{ quote . }}
        {{- end }}
      {{- if (.Values.serviceAccount).annotations }}
      serviceAccountName: {{ $name }}
      {{- end }}
      automountServiceAccountToken: {{ .Values.automountServiceAccountToken | default false }}
      terminationGracePeriodSeconds: {{ add .Values.stopTimeoutSeconds 60 }}
      {{- with .Values.onePodPer }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ quote . }}
              labelSelector:
                matchLabels: {{- include "vltava.brokerLabels" $ | nindent 18 }}
      {{- end }}
      containers:
        - name: vltava
          {{- include "vltava.container" . | nindent 10 }}
            - name: data
              mountPath: /data
            {{- if $store.caSecret }}
            - name: store-ca
              mountPath: /etc/vltava/store
              readOnly: true
            {{- end }}
            {{- if $store.existingClaim }}
            - name: store
              mountPath: /store
            {{- end }}
          args:
            - serve
            # The broker changes the mode of its directory, and the root of a volume belongs to the kubelet.
            - --data-dir=/data/vltava
            - --advertise={{ $host }}:9092
            # Not the pod's name, which may not resolve yet.
            - "--listen-peers=[::]:9093"
            - "--admin=[::]:9644"
            - --stop-timeout={{ .Values.stopTimeoutSeconds }}s
            {{- if .Values.restApi }}
            - "--http=[::]:8082"
            {{- end }}
            {{- if .Values.postgres }}
            - "--postgres=[::]:5433"
            {{- end }}
            {{- range $key, $value := include "vltava.settings" . | fromJson }}
            {{- /* Helm would print a large number as 1e+09. */}}
            - {{ printf "--set=%s=%s" $key (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with $store.credentialsSecret }}
          envFrom:
            - secretRef:
                name: {{ quote . }}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: VLTAVA_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: VLTAVA_PEERS
              valueFrom:
                configMapKeyRef:
                  name: {{ $name }}-peers
                  key: peers
            {{- $resources := default (dict) .Values.resources }}
            {{- $hasRequest := hasKey (default (dict) $resources.requests) "memory" }}
            {{- $hasLimit := hasKey (default (dict) $resources.limits) "memory" }}
            {{- $hasSetting := hasKey (default (dict) .Values.settings) "memory.bytes" }}
            {{- if and $hasRequest (not $hasLimit) (not $hasSetting) }}
            # Without a limit, the broker would size its pools for the whole machine.
            - name: VLTAVA_MEMORY_BYTES
              valueFrom:
                resourceFieldRef:
                  resource: requests.memory
            {{- end }}
            # The rest is for commands in `kubectl exec`.
            - name: VLTAVA_BOOTSTRAP
              value: {{ $host }}:9092
            {{- if .Values.tlsSecret }}
            - name: VLTAVA_COMMAND_CONFIG
              value: /etc/vltava/secret/admin.properties
            {{- end }}
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: peers, containerPort: 9093 }
            - { name: admin, containerPort: 9644 }
            {{- if .Values.external.domain }}
            - { name: external, containerPort: 9094 }
            {{- end }}
            {{- if .Values.restApi }}
            - { name: rest, containerPort: 8082 }
            {{- end }}
            {{- if .Values.postgres }}
            - { name: postgres, containerPort: 5433 }
            {{- end }}
          # There is no liveness probe: it would kill a node during a long recovery, again and again.
          readinessProbe:
            httpGet:
              path: /ready
              port: admin
              scheme: {{ empty .Values.tlsSecret | ternary "HTTP" "HTTPS" }}
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
