{{/* The name of the StatefulSet and of the Service for clients, and the prefix of all other names. */}}
{{- define "vltava.name" -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,47}$" .Release.Name) -}}
{{- fail "the name of the release must start with a letter, and have at most 48 letters, digits and dashes" -}}
{{- end -}}
{{ .Release.Name }}
{{- end }}

{{/* The DNS name of a pod is its name, a dot, and this. */}}
{{- define "vltava.podDomain" -}}
{{ include "vltava.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "vltava.serviceHost" -}}
{{ include "vltava.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Without a version, so that a new chart restarts no pod unless it changes one. */}}
{{- define "vltava.labels" -}}
app.kubernetes.io/name: vltava
app.kubernetes.io/instance: {{ include "vltava.name" . | quote }}
{{- end }}

{{/* Selects the brokers, and not the pod of the job. */}}
{{- define "vltava.brokerLabels" -}}
{{ include "vltava.labels" . }}
app.kubernetes.io/component: broker
{{- end }}

{{/* The settings of a broker as JSON: those of the user, and those that must match the manifests. */}}
{{- define "vltava.settings" -}}
{{- $fixed := dict "listeners" "PLAINTEXT://[::]:9092" "cluster.secret.file" "/etc/vltava/secret/cluster.secret" }}
{{- $_ := set $fixed "http.ssl.enable" (not (empty .Values.tlsSecret)) }}
{{- if .Values.postgres }}
  {{- $_ := set $fixed "postgres.ssl.enable" (not (empty .Values.tlsSecret)) }}
{{- end }}
{{- $settings := dict }}
{{- if .Values.tlsSecret }}
  {{- $_ := set $fixed "listeners" "SASL_SSL://[::]:9092" }}
  {{- $_ := set $fixed "ssl.keystore.location" "/etc/vltava/tls/tls.crt,/etc/vltava/tls/tls.key" }}
  {{- $_ := set $fixed "cluster.first.user.file" "/etc/vltava/secret/admin.properties" }}
  {{- $_ := set $fixed "authorizer.class.name" "org.apache.kafka.metadata.authorizer.StandardAuthorizer" }}
  {{- $_ := set $settings "super.users" "User:admin" }}
{{- else if .Values.postgres }}
  {{- /* The port would reject queries, although the same clients can read all records with Kafka's protocol. */}}
  {{- $_ := set $settings "console.records.public" true }}
{{- end }}
{{- with .Values.external.domain }}
  {{- $_ := required "external.domain needs tlsSecret: the cluster would be open to everybody" $.Values.tlsSecret }}
  {{- $_ := set $fixed "listeners" "SASL_SSL://[::]:9092,EXTERNAL://[::]:9094" }}
  {{- $_ := set $fixed "listener.security.protocol.map" "SASL_SSL:SASL_SSL,EXTERNAL:SASL_SSL" }}
  {{- $_ := set $fixed "advertised.listeners" (printf "EXTERNAL://$(POD_NAME).%s:9094" .) }}
{{- end }}
{{- $store := .Values.store | default dict }}
{{- with $store.url }}
  {{- $isOnClaim := and $store.existingClaim (regexMatch "^(file://)?/store(/|$)" .) }}
  {{- if not (or $isOnClaim (regexMatch "^(s3|gs|az)://" .)) }}
    {{- fail "store.url must be an s3://, gs:// or az:// URL, or /store with store.existingClaim" }}
  {{- end }}
  {{- $seconds := required "set store.backupIntervalSeconds" $store.backupIntervalSeconds }}
  {{- $_ := set $fixed "store.url" . }}
  {{- $_ := set $fixed "backup.interval.ms" (mul $seconds 1000) }}
{{- end }}
{{- with $store.restoreUrls }}
  {{- $_ := set $fixed "store.restore.urls" (join "," .) }}
{{- end }}
{{- with $store.endpoint }}
  {{- $_ := set $fixed "store.endpoint" . }}
{{- end }}
{{- if $store.caSecret }}
  {{- $_ := set $fixed "store.ca.file" "/etc/vltava/store/ca.crt" }}
{{- end }}
{{- range $key, $value := .Values.settings }}
  {{- if hasKey $fixed $key }}
    {{- fail (printf "remove %s from settings: the chart sets it" $key) }}
  {{- end }}
  {{- $_ := set $settings $key $value }}
{{- end }}
{{- range $key, $value := $fixed }}
  {{- $_ := set $settings $key $value }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{/* What the pods of the brokers and of the job have in common. It ends with the list of volumes. */}}
{{- define "vltava.pod" -}}
# Kubernetes would set variables such as VLTAVA_PORT, which the broker takes for settings.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
volumes:
  - name: secret
    secret:
      secretName: {{ required "set existingSecret: without a cluster secret, any pod could join the cluster" .Values.existingSecret | quote }}
      defaultMode: 288 # 0440
  {{- with .Values.tlsSecret }}
  - name: tls
    secret:
      secretName: {{ quote . }}
      defaultMode: 288
  {{- end }}
{{- end }}

{{/* What their containers have in common. It ends with the list of mounts, which the caller may continue. */}}
{{- define "vltava.container" -}}
image: {{ required "set image: the chart has no default, because no image is published" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
volumeMounts:
  - name: secret
    mountPath: /etc/vltava/secret
    readOnly: true
  {{- if .Values.tlsSecret }}
  - name: tls
    mountPath: /etc/vltava/tls
    readOnly: true
  {{- end }}
{{- end }}
