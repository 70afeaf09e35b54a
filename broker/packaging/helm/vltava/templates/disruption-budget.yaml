# Limits evictions. It does not limit a rollout: the stop timeout of the brokers does.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "vltava.name" . }}
  labels: {{- include "vltava.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "vltava.brokerLabels" . | nindent 6 }}
