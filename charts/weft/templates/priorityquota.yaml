{{- include "weft.defaults" . -}}
{{- $classes := list }}
{{- range list .Values.metadata .Values.node .Values.router }}
{{- if and .enabled (.priorityClassName | toString | hasPrefix "system-") }}
{{- $classes = append $classes .priorityClassName }}
{{- end }}
{{- end }}
{{- if and .Values.priorityQuota $classes }}
# Limits nothing. Where the API server is told so, as on GKE, pods of these classes are refused in a namespace without it.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ include "weft.fullname" . }}-priority
  labels:
    {{- include "weft.labels" (dict "root" . "component" "priority") | nindent 4 }}
spec:
  hard: {pods: 1G}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: {{ $classes | uniq | toJson }}}
{{- end }}
