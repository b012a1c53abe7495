{{- include "weft.defaults" . -}}
{{- if and .Values.engines.namespaces .Values.injector.enabled }}
{{- $component := dict "root" . "component" "injector" }}
{{- $name := printf "%s-injector" (include "weft.fullname" .) }}
{{- $signs := include "weft.injectorsSign" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  replicas: {{ .Values.injector.replicas }}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels:
      {{- include "weft.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "weft.labels" $component | nindent 8 }}
        # The API server is not in the mesh.
        sidecar.istio.io/inject: "false"
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        {{- include "weft.podSecurity" . | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- /* Its key would let a GPU host change the pods of other hosts. */}}
      {{- $affinity := pick (include "weft.memberAffinity" . | fromJson) "nodeAffinity" }}
      {{- include "weft.placement" (merge (dict "affinity" $affinity) .Values.injector) | nindent 6 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              {{- include "weft.selector" $component | nindent 14 }}
      containers:
        - name: injector
          image: {{ include "weft.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - injector
            # The firewall of a private GKE cluster lets the API server reach only this port and 443.
            - "--listen={{ include "weft.any" . }}:10250"
            - "--admin={{ include "weft.any" . }}:7431"
            {{- if $signs }}
            - --webhook={{ include "weft.globalName" . }}
            - --host={{ $name }}.{{ .Release.Namespace }}.svc
            {{- else }}
            - --tls=/tls
            {{- end }}
            - --image={{ include "weft.image" . }}
            - --claim={{ include "weft.fullname" . }}-socket
            - --drain-seconds={{ .Values.engines.drainSeconds | int64 }}
            - {{ printf "--settings=%s" (toJson .Values.engines.settings) | replace "$" "$$" | quote }}
            {{- range .Values.engines.namespaces }}
            - --namespace={{ . }}
            {{- end }}
            {{- range .Values.imagePullSecrets }}
            - --pull-secret={{ .name }}
            {{- end }}
            {{- include "weft.settings" (dict "log.level" (quote .Values.log.level) "log.format" .Values.log.format) | trim | nindent 12 }}
          ports:
            - {name: webhook, containerPort: 10250, protocol: TCP}
            - {name: admin, containerPort: 7431, protocol: TCP}
          lifecycle:
            # Goes on serving until the API server has noticed, and the last review is done.
            preStop:
              sleep: {seconds: 10}
          {{- include "weft.probes" "/ready" | nindent 10 }}
          securityContext:
            {{- include "weft.containerSecurity" . | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 512Mi}
      {{- if not $signs }}
          volumeMounts:
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: {{ $name }}, defaultMode: 0440}
      {{- end }}
---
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
