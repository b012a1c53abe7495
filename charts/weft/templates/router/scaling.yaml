{{- include "weft.defaults" . -}}
{{- if .Values.router.enabled }}
{{- $component := dict "root" . "component" "router" }}
{{- $name := printf "%s-router" (include "weft.fullname" .) }}
{{- with .Values.router }}
{{- if or .autoscaling.enabled (gt (int .replicas) 1) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "weft.selector" $component | nindent 6 }}
{{- end }}
{{- if and .autoscaling.enabled .autoscaling.keda.enabled }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  annotations:
    # An upgrade makes this before it takes the HorizontalPodAutoscaler away, which KEDA would refuse.
    validations.keda.sh/hpa-ownership: "false"
spec:
  scaleTargetRef: {name: {{ $name }}}
  minReplicaCount: {{ .autoscaling.minReplicas }}
  maxReplicaCount: {{ .autoscaling.maxReplicas }}
  triggers:
    - type: cpu
      metricType: Utilization
      metadata: {value: {{ .autoscaling.targetCPU | quote }}}
    - type: prometheus
      metadata:
        serverAddress: {{ .autoscaling.keda.prometheus }}
        query: sum(weft_router_in_flight_requests{namespace="{{ $.Release.Namespace }}",pod=~"{{ $name }}-.*"})
        threshold: {{ .autoscaling.keda.requestsPerRouter | quote }}
{{- else if .autoscaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $name }}}
  minReplicas: {{ .autoscaling.minReplicas }}
  maxReplicas: {{ .autoscaling.maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ .autoscaling.targetCPU }}}
{{- end }}
{{- end }}
{{- end }}
