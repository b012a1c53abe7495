{{- include "weft.defaults" . -}}
{{- if and .Values.tests.enabled .Values.metadata.enabled }}
{{- $component := dict "root" . "component" "test" }}
{{- $name := printf "%s-test" (include "weft.fullname" .) }}
{{- /* Only where the chart needs the permission to create Roles anyway. */}}
{{- $listsPods := and .Values.node.enabled (or .Values.engines.namespaces (and (ne .Values.tls.mode "certManager") .Values.tls.delegate)) }}
{{- $probes := and .Values.engines.namespaces .Values.injector.enabled }}
{{- if $listsPods }}
# No hooks: `helm test --logs` would take them for pods.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}
{{- $global := printf "%s.test" (include "weft.globalName" .) }}
{{- range without .Values.engines.namespaces .Release.Namespace }}
---
# To find the labelled pods that lack the cache.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $global }}
  namespace: {{ . | quote }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list]}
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
---
{{- end }}
# `helm test`: with an operator's certificate, members and nodes are asked how they are, and a block is moved. It fails where something is broken, and says what to do.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
    # Istio's sidecar would not end, nor the test.
    sidecar.istio.io/inject: "false"
    {{- if $probes }}
    weft/inject: probe
    {{- end }}
  annotations:
    helm.sh/hook: test
    # Helm 3 reads the logs only after it has deleted what `hook-succeeded` names.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  serviceAccountName: {{ if $listsPods }}{{ $name }}{{ else }}{{ include "weft.fullname" . }}{{ end }}
  automountServiceAccountToken: {{ not (not $listsPods) }}
  enableServiceLinks: false
  restartPolicy: Never
  securityContext:
    {{- include "weft.podSecurity" . | nindent 4 }}
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- include "weft.placementOnce" . | nindent 2 }}
  initContainers:
    {{- include "weft.certificates" (dict "root" . "of" (list "admin/helm-test") "once" true) | trim | nindent 4 }}
  containers:
    - name: doctor
      image: {{ include "weft.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - doctor
        # Their network may let routers in alone.
        - --no-engines
        {{- if .Values.node.enabled }}
        - --require-nodes
        {{- end }}
        {{- if $listsPods }}
        - --pods=app.kubernetes.io/instance={{ .Release.Name }},app.kubernetes.io/name={{ .Chart.Name }},app.kubernetes.io/component in (node,injector{{ if $probes }},test{{ end }})
        {{- end }}
        - --metadata={{ include "weft.metadataAddresses" . | replace "\"" "" | replace ", " "," }}
        - --cert=/identity/admin-helm-test.pem
        - --key=/identity/admin-helm-test.key
        - --ca=/identity/ca.pem
      {{- with .Values.engines.namespaces }}
      env:
        # No flag, which the image of an earlier release would refuse.
        - {name: WEFT_ENGINE_NAMESPACES, value: {{ join "," . | quote }}}
      {{- end }}
      securityContext:
        {{- include "weft.containerSecurity" . | nindent 8 }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {memory: 128Mi}
      volumeMounts:
        - {name: identity, mountPath: /identity, readOnly: true}
  volumes:
    {{- include "weft.identityVolumes" (dict "root" .) | nindent 4 }}
{{- end }}
