{{- include "weft.defaults" . -}}
{{- if .Values.node.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "weft.fullname" . }}-node
  labels:
    {{- include "weft.labels" (dict "root" . "component" "node") | nindent 4 }}
data:
  weft.toml: |
    admin = "{{ include "weft.any" . }}:7411"
    {{- $rails := .Values.node.network.rails }}
    {{- if not (or $rails .Values.node.rdma.enabled) }}
    {{- range $index, $_ := .Values.node.network.secondary }}
    {{- /* Multus names interfaces in this way. */}}
    {{- $rails = append $rails (printf "net%d" (add1 $index)) }}
    {{- end }}
    {{- end }}
    {{- with $rails }}
    rails = {{ toJson . }}
    {{- end }}
    socket = "/run/weft/node.sock"
    state_dir = "/var/lib/weft/node"
    host_memory = {{ (include "weft.pools" . | fromJsonArray | first).memory | quote }}
    allow_uids = [{{ range $index, $uid := .Values.node.allowUids }}{{ if $index }}, {{ end }}{{ $uid | int64 }}{{ end }}]
    {{ include "weft.metadataSetting" . }}

    [drain]
    within = "{{ .Values.node.drainSeconds | int64 }}s"
    {{- with .Values.node.disk }}
    {{- if .path }}

    [disk]
    path = [{{ range $index, $drive := include "weft.drives" $ | fromJsonArray }}{{ if $index }}, {{ end }}{{ $drive.mount | quote }}{{ end }}]
    size = {{ include "weft.size" .size | quote }}
    {{- /* Images of earlier releases do not know the name of the default. */}}
    {{- if ne .admission "likeliest" }}
    admission = {{ .admission | quote }}
    {{- end }}
    {{- with .writeBudget }}
    write_budget = {{ include "weft.size" . | quote }}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- with .Values.node.object }}
    {{- if .url }}

    [object]
    url = {{ .url | quote }}
    size = {{ include "weft.size" .size | quote }}
    {{- end }}
    {{- end }}
    {{- if .Values.node.rdma.enabled }}

    [rdma]
    devices = {{ toJson .Values.node.rdma.devices }}
    {{- end }}
    {{- if .Values.node.atRestSecret }}

    [at_rest]
    key_file = "/at-rest/master.key"
    {{- end }}
    {{- with .Values.node.labels }}

    [labels]
    {{- range $key, $value := . }}
    {{ $key | quote }} = {{ $value | quote }}
    {{- end }}
    {{- end }}

    {{- include "weft.log" . | nindent 4 }}
{{- end }}
