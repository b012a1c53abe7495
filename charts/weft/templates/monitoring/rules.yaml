{{- include "weft.defaults" . -}}
{{- if .Values.monitoring.rules.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "weft.fullname" . }}
  labels:
    {{- include "weft.labels" (dict "root" . "component" "monitoring") | nindent 4 }}
    {{- with .Values.monitoring.rules.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    {{- $alerts := .Files.Get "files/alerts.yaml" }}
    {{- with .Values.monitoring.rules.runbooks }}
    {{- $alerts = replace "docs/runbooks" . $alerts }}
    {{- else }}
    {{- /* A path in this repository is a dead link in an Alertmanager. */}}
    {{- $alerts = regexReplaceAll "runbook_url: .*" $alerts "" }}
    {{- end }}
    {{- range (fromYaml $alerts).groups }}
    {{- /* What is not installed would be reported missing for ever. */ -}}
    {{- if dig (trimPrefix "weft-" .name) "enabled" true $.Values.AsMap }}
    {{- toYaml (list .) | nindent 4 }}
    {{- end }}
    {{- end }}
{{- end }}
