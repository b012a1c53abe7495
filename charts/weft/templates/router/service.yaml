{{- include "weft.defaults" . -}}
{{- if .Values.router.enabled }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "weft.fullname" . }}-router
  labels:
    {{- include "weft.labels" (dict "root" . "component" "router") | nindent 4 }}
  {{- with .Values.router.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.router.service.type }}
  selector:
    {{- include "weft.selector" (dict "root" . "component" "router") | nindent 4 }}
  ports:
    - {name: http, port: {{ .Values.router.service.port }}, targetPort: http, protocol: TCP}
---
# Each pod by itself: where routers hear from each other what they have in flight; without metadata, at the admin port.
# One that drains has requests in flight, too, and the first to start finds at least itself.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "weft.fullname" . }}-routers
  labels:
    {{- include "weft.labels" (dict "root" . "component" "router") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "weft.selector" (dict "root" . "component" "router") | nindent 4 }}
  ports:
    - {name: fabric, port: 7420, targetPort: fabric, protocol: UDP}
    - {name: admin, port: 7421, targetPort: admin, protocol: TCP}
{{- end }}
