{{- include "weft.defaults" . -}}
{{- $services := include "weft.engineServices" . | fromJsonArray }}
{{- if and .Values.router.enabled $services }}
{{- $name := printf "%s-router" (include "weft.fullname" .) }}
{{- $namespaces := list }}
{{- range $services }}
{{- $namespaces = append $namespaces (.namespace | default $.Release.Namespace) }}
{{- end }}
# Where engines are, and nothing else.
{{- range $namespaces | uniq }}
{{- /* Releases of one name in several namespaces may look for engines in the same one. */}}
{{- $role := eq . $.Release.Namespace | ternary $name (printf "%s-%s" $.Release.Namespace $name) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $role }}
  namespace: {{ . }}
  labels:
    {{- include "weft.labels" (dict "root" $ "component" "router") | nindent 4 }}
rules:
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $role }}
  namespace: {{ . }}
  labels:
    {{- include "weft.labels" (dict "root" $ "component" "router") | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "weft.fullname" $ }}, namespace: {{ $.Release.Namespace }}}
{{- end }}
{{- end }}
