{{- include "weft.defaults" . -}}
# No token is mounted, except into routers that look for engines in Kubernetes (`router.kubernetes`).
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "weft.fullname" . }}
  labels:
    {{- include "weft.labels" (dict "root" . "component" "account") | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
