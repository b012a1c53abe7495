{{- include "weft.defaults" . -}}
{{- if and .Values.router.enabled .Values.router.endpointPicker.enabled }}
{{- $component := dict "root" . "component" "router" }}
{{- $name := include "weft.fullname" . }}
{{- with .Values.router.endpointPicker }}
{{- $ports := ternary .enginePort (list .enginePort) (kindIs "slice" .enginePort) }}
# Apart from the Service for clients, which may be reached from outside.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-picker
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  selector:
    {{- include "weft.selector" $component | nindent 4 }}
  ports:
    - {name: picker, port: 9002, targetPort: picker, protocol: TCP, appProtocol: http2}
{{- if .engineLabels }}
---
# Routers find engines behind Services, and a pool is none.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-engines
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  clusterIP: None
  selector:
    {{- toYaml .engineLabels | nindent 4 }}
  ports:
    {{- range $number, $port := $ports }}
    # Routers take ports that are numbered from the first one on for engines.
    - {name: {{ ternary "http" (printf "http-%d" $number) (eq (len $ports) 1) }}, port: {{ $port }}, targetPort: {{ $port }}, protocol: TCP}
    {{- end }}
{{- if .makePool }}
---
apiVersion: inference.networking.k8s.io/v1
kind: InferencePool
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- toYaml .engineLabels | nindent 6 }}
  targetPorts:
    {{- range $ports }}
    - number: {{ . }}
    {{- end }}
  endpointPickerRef:
    name: {{ $name }}-picker
    port: {number: 9002}
    failureMode: {{ .failureMode }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
