{{- include "weft.defaults" . -}}
{{- $byJob := or (eq .Values.tls.mode "selfSigned") (and (eq .Values.tls.mode "existingSecret") .Values.tls.delegate) }}
{{- if and $byJob .Values.metadata.enabled }}
{{- $component := dict "root" . "component" "ca" }}
{{- $name := printf "%s-ca" (include "weft.fullname" .) }}
{{- $secret := include "weft.caSecret" . }}
# Makes the CA before the first install, and the restricted ones of nodes and routers if they are missing. The service account may create
# Secrets, and can neither read nor change any. The pod mounts that of the cluster's CA, with its key, to make the others from it.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-10"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-10"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-9"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-8"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 4
  activeDeadlineSeconds: 300
  # Another attempt would find the same Secrets.
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: {containerName: ca, operator: In, values: [64]}
  template:
    metadata:
      labels:
        {{- include "weft.labels" $component | nindent 8 }}
        # Istio's sidecar would not end, nor the Job.
        sidecar.istio.io/inject: "false"
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        {{- include "weft.podSecurity" . | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "weft.placementOnce" . | nindent 6 }}
      containers:
        - name: ca
          image: {{ include "weft.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - certs
            - secret
            - --name={{ $secret }}
            - --dir=/ca
            - --cluster={{ .Values.cluster }}
            {{- if eq .Values.tls.mode "existingSecret" }}
            - --existing
            {{- end }}
            # None of the release: Argo CD would take the Secret for one of its own, and delete it.
            - --label=app.kubernetes.io/part-of=weft
          securityContext:
            {{- include "weft.containerSecurity" . | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: existing, mountPath: /ca, readOnly: true}
      volumes:
        # What exists of the Secrets. At the first install, that is nothing.
        - name: existing
          projected:
            defaultMode: 0440
            sources:
              - secret: {name: {{ $secret }}, optional: true}
              {{- range list "node" "router" }}
              - secret: {name: {{ $secret }}-{{ . }}, optional: true, items: [{key: ca.pem, path: {{ . }}/ca.pem}]}
              {{- end }}
{{- end }}
