{{- include "weft.defaults" . -}}
{{- if .Values.networkPolicy.enabled }}
{{- $name := include "weft.fullname" . }}
{{- /* Of this release, and of one beside it in another namespace: the fabric itself checks certificates. */ -}}
{{- $weft := dict "namespaceSelector" (dict) "podSelector" (dict "matchLabels" (dict "app.kubernetes.io/part-of" "weft")) }}
{{- $fabric := list $weft }}
{{- range .Values.networkPolicy.hosts }}
{{- $fabric = append $fabric (dict "ipBlock" (dict "cidr" .)) }}
{{- end }}
{{- $any := dict "namespaceSelector" (dict) }}
{{- $monitoring := .Values.networkPolicy.monitoring | default (list $any) }}
{{- if .Values.metadata.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-metadata
  labels:
    {{- include "weft.labels" (dict "root" . "component" "metadata") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "weft.selector" (dict "root" . "component" "metadata") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        {{- toYaml $fabric | nindent 8 }}
      ports:
        - {port: 7400, protocol: UDP}
    - from:
        {{- toYaml $monitoring | nindent 8 }}
      ports:
        - {port: 7401, protocol: TCP}
---
{{- end }}
{{- if .Values.node.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-node
  labels:
    {{- include "weft.labels" (dict "root" . "component" "node") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "weft.selector" (dict "root" . "component" "node") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        {{- toYaml $fabric | nindent 8 }}
      ports:
        - {port: 7410, protocol: UDP}
        - {port: 7412, protocol: UDP}
        - {port: 7412, protocol: TCP}
    - from:
        {{- toYaml $monitoring | nindent 8 }}
      ports:
        - {port: 7411, protocol: TCP}
---
{{- end }}
{{- if and .Values.engines.namespaces .Values.injector.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-injector
  labels:
    {{- include "weft.labels" (dict "root" . "component" "injector") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "weft.selector" (dict "root" . "component" "injector") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # No selector names the API server.
    - ports:
        - {port: 10250, protocol: TCP}
    - from:
        {{- toYaml $monitoring | nindent 8 }}
      ports:
        - {port: 7431, protocol: TCP}
---
{{- end }}
{{- if .Values.router.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-router
  labels:
    {{- include "weft.labels" (dict "root" . "component" "router") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "weft.selector" (dict "root" . "component" "router") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 8080, protocol: TCP}
      {{- with .Values.networkPolicy.clients }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with .Values.router.endpointPicker }}
    {{- if .enabled }}
    - from:
        {{- toYaml .gateways | nindent 8 }}
      ports:
        - {port: 9002, protocol: TCP}
    {{- end }}
    {{- end }}
    - from:
        {{- toYaml $fabric | nindent 8 }}
      ports:
        - {port: 7420, protocol: UDP}
    - from:
        {{- toYaml $monitoring | nindent 8 }}
        {{- if .Values.metadata.enabled }}
        # Where operators run `weft explain` and `weft top`.
        - podSelector:
            matchLabels:
              {{- include "weft.selector" (dict "root" . "component" "metadata") | nindent 14 }}
        {{- end }}
        {{- if not (include "weft.metadataAddresses" .) }}
        # Routers tell each other there what they sent where.
        - podSelector:
            matchLabels:
              {{- include "weft.selector" (dict "root" . "component" "router") | nindent 14 }}
        {{- end }}
      ports:
        - {port: 7421, protocol: TCP}
{{- end }}
{{- end }}
