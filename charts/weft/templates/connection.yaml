{{- include "weft.defaults" . -}}
# What engines and clients of this release need to know.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "weft.fullname" . }}-connection
  labels:
    {{- include "weft.labels" (dict "root" . "component" "connection") | nindent 4 }}
data:
  cluster: {{ .Values.cluster | quote }}
  {{- with include "weft.metadataAddresses" . }}
  metadata: {{ replace "\"" "" . | replace ", " "," | quote }}
  {{- end }}
  {{- if .Values.node.enabled }}
  {{- $settings := dict "socket" (printf "%s/node.sock" .Values.node.socketDir) }}
  node-socket: {{ .Values.node.socketDir }}/node.sock
  {{- $vllm := deepCopy $settings }}
  {{- /* Tenants would share what requests without a salt leave. Callers without a key may have none. Nodes of another release's group have its routers. */}}
  {{- if and (or .Values.router.enabled .Values.externalMetadata) (not .Values.router.keyless) }}
  {{- $_ := set $vllm "require_salt" true }}
  {{- end }}
  # For `vllm serve MODEL --kv-transfer-config`, where the folder is mounted under its own path.
  vllm-kv-transfer-config: |-
    {{ dict "kv_connector" "WeftConnector" "kv_connector_module_path" "weft_kv.vllm" "kv_role" "kv_both"
      "kv_load_failure_policy" "recompute" "kv_connector_extra_config" $vllm | toJson }}
  # For `python -m sglang.launch_server … --enable-hierarchical-cache --hicache-storage-backend dynamic --hicache-storage-backend-extra-config`.
  sglang-hicache-storage-backend-extra-config: |-
    {{ dict "backend_name" "weft" "module_path" "weft_kv.sglang" "class_name" "WeftStorage" "interface_v1" 1 "weft" $settings | toJson }}
  {{- end }}
  {{- if .Values.router.enabled }}
  router-url: http{{ if .Values.router.tlsSecret }}s{{ end }}://{{ include "weft.fullname" . }}-router.{{ .Release.Namespace }}.svc:{{ .Values.router.service.port }}
  {{- end }}
