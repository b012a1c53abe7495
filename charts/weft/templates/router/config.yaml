{{- include "weft.defaults" . -}}
{{- if .Values.router.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "weft.fullname" . }}-router
  labels:
    {{- include "weft.labels" (dict "root" . "component" "router") | nindent 4 }}
data:
  weft.toml: |
    http = "{{ include "weft.any" . }}:8080"
    admin = "{{ include "weft.any" . }}:7421"
    fabric = "{{ include "weft.any" . }}:7420"
    index_bytes = {{ include "weft.size" .Values.router.indexMemory | quote }}
    {{- if include "weft.metadataAddresses" . }}
    {{ include "weft.metadataSetting" . }}
    state_dir = "/state"
    {{- end }}
    routers = ["{{ include "weft.fullname" . }}-routers.{{ .Release.Namespace }}.svc:{{ if include "weft.metadataAddresses" . }}7420{{ else }}7421{{ end }}"]
    {{- if .Values.router.endpointPicker.enabled }}

    [ext_proc]
    listen = "{{ include "weft.any" . }}:9002"
    {{- if .Values.router.endpointPicker.clientCaSecret }}
    client_ca = "/gateway-ca/ca.crt"
    {{- end }}
    {{- end }}

    {{- with .Values.router.traces }}
    {{- if .collector }}

    [traces]
    collector = {{ .collector | quote }}
    share = {{ divf .percent 100 }}
    {{- end }}
    {{- end }}

    [keys]
    keyless = "{{ ternary "always" "never" .Values.router.keyless }}"
    {{- if .Values.router.keysSecret }}
    file = "/keys/keys.toml"
    {{- end }}
    {{- if .Values.router.tlsSecret }}

    [tls]
    cert = "/tls/tls.crt"
    key = "/tls/tls.key"
    {{- end }}
    {{- if .Values.router.engineCaSecret }}

    [engine_tls]
    ca = "/engine-ca/ca.crt"
    {{- end }}

    {{- include "weft.log" . | nindent 4 }}
    {{- range $index, $model := .Values.router.models }}

    [[models]]
    name = {{ $model.name | quote }}
    {{- with $model.repository }}
    repository = {{ . | quote }}
    {{- end }}
    {{- if $model.volume }}
    folder = {{ printf "/models/%d/%s" $index ($model.path | default "") | clean | quote }}
    {{- end }}
    {{- end }}
    {{- range .Values.router.endpoints }}

    [[endpoints]]
    {{- range $key, $value := . }}
    {{ $key }} = {{ include "weft.toml" $value }}
    {{- end }}
    {{- end }}
    {{- range include "weft.engineServices" . | fromJsonArray }}

    [[kubernetes]]
    {{- range $key, $value := . }}
    {{ $key }} = {{ include "weft.toml" $value }}
    {{- end }}
    {{- end }}
{{- end }}
