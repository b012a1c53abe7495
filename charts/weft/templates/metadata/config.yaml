{{- include "weft.defaults" . -}}
{{- if .Values.metadata.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "weft.fullname" . }}-metadata
  labels:
    {{- include "weft.labels" (dict "root" . "component" "metadata") | nindent 4 }}
data:
  weft.toml: |
    data = "/var/lib/weft/data"
    fabric = "{{ include "weft.any" . }}:7400"
    admin = "{{ include "weft.any" . }}:7401"
    blocks_max = {{ .Values.metadata.blocksMax | int64 }}

    [members]
    {{- range $member := untilStep 1 (add1 .Values.metadata.members | int) 1 }}
    {{ $member }} = {{ include "weft.memberAddress" (dict "root" $ "member" $member) | quote }}
    {{- end }}

    {{- include "weft.log" . | nindent 4 }}
{{- end }}
