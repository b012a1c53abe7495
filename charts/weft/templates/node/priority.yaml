{{- include "weft.defaults" . -}}
{{- if include "weft.yieldsToEngines" . }}
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: {{ include "weft.globalName" . }}.node
  labels:
    {{- include "weft.labels" (dict "root" . "component" "node") | nindent 4 }}
value: {{ include "weft.nodePriority" . }}
description: Engines come first. One that finds no room takes the place of weft's node daemon, and runs without the cache.
{{- end }}
