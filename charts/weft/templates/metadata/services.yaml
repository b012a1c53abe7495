{{- include "weft.defaults" . -}}
{{- if .Values.metadata.enabled }}
{{- $component := dict "root" . "component" "metadata" }}
{{- $name := printf "%s-metadata" (include "weft.fullname" .) }}
# Of the StatefulSet: names of pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "weft.selector" $component | nindent 4 }}
  ports:
    - {name: fabric, port: 7400, targetPort: fabric, protocol: UDP}
    - {name: admin, port: 7401, targetPort: admin, protocol: TCP}
---
# Any member that is ready, for those that started when there were fewer.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-any
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  selector:
    {{- include "weft.selector" $component | nindent 4 }}
  ports:
    - {name: fabric, port: 7400, targetPort: fabric, protocol: UDP}
{{- range $member := untilStep 1 (add1 .Values.metadata.members | int) 1 }}
---
# An address that stays with member {{ $member }}, whatever address its pod gets. Members have to reach it before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $member }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "weft.selector" $component | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $member }}
  ports:
    - {name: fabric, port: 7400, targetPort: fabric, protocol: UDP}
{{- end }}
{{- end }}
