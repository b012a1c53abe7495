{{- include "weft.defaults" . -}}
{{- $component := dict "root" . "component" "engines" }}
{{- $name := include "weft.fullname" . }}
{{- range $namespace := .Values.engines.namespaces }}
{{- $volume := printf "%s.%s" (include "weft.globalName" $) $namespace }}
---
# The folder of the daemon's socket on whichever host a pod runs. Pod Security allows a claim, but no hostPath. Both objects
# outlive the release: pods that name the claim would not start without it.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: {{ $volume }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  capacity: {storage: 1Mi}
  accessModes: [ReadOnlyMany]
  persistentVolumeReclaimPolicy: Retain
  claimRef: {namespace: {{ $namespace | quote }}, name: {{ $name }}-socket}
  # A pod may come before the daemon.
  hostPath: {path: {{ $.Values.node.socketDir | quote }}, type: DirectoryOrCreate}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-socket
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadOnlyMany]
  storageClassName: ""
  volumeName: {{ $volume }}
  resources:
    requests: {storage: 1Mi}
{{- if $.Values.router.enabled }}
---
# Tells routers which pods are terminating.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-injected
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  selector:
    weft/injected: "true"
{{- end }}
{{- end }}
