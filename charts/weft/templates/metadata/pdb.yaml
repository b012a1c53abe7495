{{- include "weft.defaults" . -}}
{{- if and .Values.metadata.enabled (gt (int .Values.metadata.members) 1) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "weft.fullname" . }}-metadata
  labels:
    {{- include "weft.labels" (dict "root" . "component" "metadata") | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "weft.selector" (dict "root" . "component" "metadata") | nindent 6 }}
{{- end }}
