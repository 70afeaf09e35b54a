{{- with (.Values.serviceAccount).annotations }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "vltava.name" $ }}
  labels: {{- include "vltava.labels" $ | nindent 4 }}
  annotations: {{ toJson . }}
{{- end }}
