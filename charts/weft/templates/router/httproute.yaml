{{- include "weft.defaults" . -}}
{{- if and .Values.router.enabled .Values.router.httpRoute.enabled }}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: {{ include "weft.fullname" . }}-router
  labels:
    {{- include "weft.labels" (dict "root" . "component" "router") | nindent 4 }}
# With the API's defaults, which Argo CD would take for changes.
spec:
  parentRefs:
    {{- range .Values.router.httpRoute.parentRefs }}
    - group: {{ dig "group" "gateway.networking.k8s.io" . | quote }}
      kind: {{ dig "kind" "Gateway" . }}
      {{- omit . "group" "kind" | toYaml | nindent 6 }}
    {{- end }}
  {{- with .Values.router.httpRoute.hostnames }}
  hostnames:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - matches:
        - path: {type: PathPrefix, value: /}
      backendRefs:
        {{- if and .Values.router.endpointPicker.engineLabels .Values.router.endpointPicker.makePool }}
        - group: inference.networking.k8s.io
          kind: InferencePool
          name: {{ include "weft.fullname" . }}
        {{- else }}
        - group: ""
          kind: Service
          name: {{ include "weft.fullname" . }}-router
          port: {{ .Values.router.service.port }}
        {{- end }}
          weight: 1
      # None: an answer is a stream that lasts as long as it is long.
      timeouts: {request: 0s}
{{- end }}
