{{- include "weft.defaults" . -}}
{{- if and (eq .Values.tls.mode "certManager") .Values.metadata.enabled }}
{{- $labels := include "weft.labels" (dict "root" . "component" "ca") }}
{{- $name := include "weft.fullname" . }}
{{- with .Values.tls.certManager }}
{{- if not .issuerRef.name }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  labels:
    {{- $labels | nindent 4 }}
spec:
  selfSigned: {}
---
{{- end }}
# The CA of the cluster. Its URI says so; metadata pods issue their own certificates from it when they start.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  labels:
    {{- $labels | nindent 4 }}
spec:
  isCA: true
  # 64 characters are the most that X.509 takes; the URI has the whole name.
  commonName: {{ printf "weft CA of %s" $.Values.cluster | trunc 64 }}
  uris: ["weft://{{ $.Values.cluster }}/ca"]
  usages: [cert sign, crl sign]
  duration: {{ .duration }}
  secretName: {{ include "weft.caSecret" $ }}
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Never}
  issuerRef:
    name: {{ .issuerRef.name | default (printf "%s-self-signed" $name) }}
    kind: {{ .issuerRef.kind }}
    group: {{ .issuerRef.group }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  labels:
    {{- $labels | nindent 4 }}
spec:
  ca:
    secretName: {{ include "weft.caSecret" $ }}
{{- $duration := .duration }}
{{- range $role := list "node" "router" }}
---
# The CA of these pods. Its URI restricts it: no certificate of another role is accepted from it.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca-{{ $role }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  isCA: true
  commonName: {{ printf "weft %s CA of %s" $role $.Values.cluster | trunc 64 }}
  uris: ["weft://{{ $.Values.cluster }}/ca/{{ $role }}"]
  usages: [cert sign, crl sign]
  duration: {{ $duration }}
  secretName: {{ include "weft.caSecret" $ }}-{{ $role }}
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Never}
  issuerRef:
    name: {{ $name }}-ca
    kind: Issuer
    group: cert-manager.io
{{- end }}
{{- end }}
{{- end }}
