{{- $name := include "vltava.name" . }}
# The first address of a client. It leads to any pod that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "vltava.labels" . | nindent 4 }}
spec:
  selector: {{- include "vltava.brokerLabels" . | nindent 4 }}
  ports:
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: admin, port: 9644, targetPort: admin }
    {{- if .Values.restApi }}
    - { name: rest, port: 8082, targetPort: rest }
    {{- end }}
    {{- if .Values.postgres }}
    - { name: postgres, port: 5433, targetPort: postgres }
    {{- end }}
---
# The DNS names of the pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-headless
  labels: {{- include "vltava.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A node becomes ready only after the others have reached it, and serves while it waits to stop.
  publishNotReadyAddresses: true
  selector: {{- include "vltava.brokerLabels" . | nindent 4 }}
  ports:
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: peers, port: 9093, targetPort: peers }
{{- if .Values.external.domain }}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $name . }}
---
# One for each pod, because a client must reach the leader of a partition.
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-external
  labels: {{- include "vltava.labels" $ | nindent 4 }}
  {{- with $.Values.external.annotations }}
  annotations: {{ toJson . | replace "$(POD_NAME)" $pod }}
  {{- end }}
spec:
  type: LoadBalancer
  # Keeps the address of the client, for the audit log and the limit on failed logins.
  externalTrafficPolicy: Local
  # A node can lead partitions before it is ready, and while it waits to stop.
  publishNotReadyAddresses: true
  {{- with $.Values.external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "vltava.brokerLabels" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - { name: external, port: 9094, targetPort: external }
{{- end }}
{{- end }}
