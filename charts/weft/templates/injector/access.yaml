{{- include "weft.defaults" . -}}
{{- if and .Values.engines.namespaces .Values.injector.enabled }}
{{- $component := dict "root" . "component" "injector" }}
{{- $name := printf "%s-injector" (include "weft.fullname" .) }}
{{- $global := printf "%s.injector" (include "weft.globalName" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $global }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
rules:
  # To say why a pod starts without weft, also in a namespace that is not allowed.
  - {apiGroups: [""], resources: [events], verbs: [create]}
  {{- if include "weft.injectorsSign" . }}
  - {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations], resourceNames: [{{ include "weft.globalName" . }}], verbs: [get, update]}
  {{- end }}
  {{- range .Values.engines.namespaces }}
  - {apiGroups: [""], resources: [persistentvolumes], resourceNames: [{{ include "weft.globalName" $ }}.{{ . }}], verbs: [get]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $global }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $global }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}
{{- range .Values.engines.namespaces }}
---
# To see that a pod would start with weft.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $global }}
  namespace: {{ . | quote }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: [{{ include "weft.fullname" $ }}-socket], verbs: [get]}
  - {apiGroups: [leaderworkerset.x-k8s.io], resources: [leaderworkersets], verbs: [get]}
  {{- range $.Values.imagePullSecrets }}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ .name | quote }}], verbs: [get]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $global }}
  namespace: {{ . | quote }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $global }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ $.Release.Namespace }}}
{{- end }}
{{- end }}
