{{- $name := include "vltava.name" . }}
{{- $peers := list }}
{{- range until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%d=%s-%d.%s:9093" . $name . (include "vltava.podDomain" $)) }}
{{- end }}
# All nodes, and not only a first one: with an empty volume, that one would create a second cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-peers
  labels: {{- include "vltava.labels" . | nindent 4 }}
data:
  peers: {{ join "," $peers | quote }}
