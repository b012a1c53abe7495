{{- include "weft.defaults" . -}}
{{- if and .Values.engines.namespaces .Values.injector.enabled }}
{{- $component := dict "root" . "component" "injector" }}
{{- $name := printf "%s-injector" (include "weft.fullname" .) }}
{{- $host := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $byManager := eq .Values.tls.mode "certManager" }}
{{- $files := dict }}
{{- /* The certificate is only for the API server, and has nothing to do with the cluster's CA. */}}
{{- if $byManager }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  secretName: {{ $name }}
  dnsNames: [{{ $host }}]
  subject: {organizations: [weft]}
  duration: {{ .Values.tls.certManager.duration }}
  issuerRef: {name: {{ $name }}}
{{- else if not (include "weft.injectorsSign" .) }}
{{- $files = (lookup "v1" "Secret" .Release.Namespace $name).data }}
{{- if not $files }}
{{- $made := genSelfSignedCert "weft-injector" nil (list $host) 3650 }}
{{- $files = dict "tls.crt" (b64enc $made.Cert) "tls.key" (b64enc $made.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
type: kubernetes.io/tls
data:
  {{- toYaml $files | nindent 2 }}
{{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ include "weft.globalName" . }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  {{- if $byManager }}
  annotations:
    cert-manager.io/inject-ca-from: {{ .Release.Namespace }}/{{ $name }}
  {{- end }}
webhooks:
  - name: {{ $host }}
    # While no injector responds, engines start without weft.
    failurePolicy: Ignore
    timeoutSeconds: 10
    sideEffects: NoneOnDryRun
    admissionReviewVersions: [v1]
    objectSelector:
      matchExpressions:
        - {key: weft/inject, operator: Exists}
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
    clientConfig:
      service: {name: {{ $name }}, namespace: {{ .Release.Namespace }}, port: 443}
      {{- with get $files "tls.crt" }}
      caBundle: {{ . }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  selector:
    {{- include "weft.selector" $component | nindent 4 }}
  ports:
    - {name: webhook, port: 443, targetPort: webhook, protocol: TCP}
{{- end }}
