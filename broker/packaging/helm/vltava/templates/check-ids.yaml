{{- $name := include "vltava.name" . }}
{{- /* The pods that stay come first: a node that was removed has old metadata. */}}
{{- $bootstrap := list }}
{{- range until (int .Values.replicas) }}
{{- $bootstrap = append $bootstrap (printf "%s-%d.%s:9092" $name . (include "vltava.podDomain" $)) }}
{{- end }}
{{- $bootstrap = append $bootstrap (printf "%s:9092" (include "vltava.serviceHost" .)) }}
# Rejects a change that would delete the pod of a node that is still in the cluster. A template cannot tell
# whether a change is a scale-down, because a rollback does not render it again. So this always runs.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check-ids
  labels: {{- include "vltava.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- $labels := set (include "vltava.labels" . | fromYaml) "app.kubernetes.io/component" "check-ids" }}
      labels: {{ merge $labels (.Values.podLabels | default dict) | toJson }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "vltava.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: check-ids
          {{- include "vltava.container" . | nindent 10 }}
          args:
            - cluster
            - check-ids
            - --below={{ .Values.replicas }}
            - --bootstrap={{ join "," $bootstrap }}
            - --request-timeout=10000
            {{- if .Values.tlsSecret }}
            - --command-config=/etc/vltava/secret/admin.properties
            {{- end }}
          resources:
            requests: { cpu: 100m, memory: 128Mi }
            limits: { cpu: 1, memory: 128Mi }
