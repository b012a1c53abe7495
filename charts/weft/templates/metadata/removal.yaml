{{- include "weft.defaults" . -}}
{{- if .Values.metadata.enabled }}
{{- $name := printf "%s-metadata" (include "weft.fullname" .) }}
{{- $running := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default dict) | int }}
{{- /* A rollback runs the hooks of the revision that it goes back to, as they were rendered then: any number of members may run by now. */}}
{{- $jobs := list (dict "name" "rollback" "hook" "pre-rollback" "members" 5) }}
{{- if lt (int .Values.metadata.members) $running }}
{{- $jobs = append $jobs (dict "name" "removal" "hook" "pre-upgrade" "members" $running) }}
{{- end }}
{{- $component := dict "root" . "component" "removal" }}
{{- range $job := $jobs }}
{{- $addresses := list }}
{{- range $member := untilStep 1 (add1 $job.members | int) 1 }}
{{- $addresses = append $addresses (include "weft.memberAddress" (dict "root" $ "member" $member)) }}
{{- end }}
{{- with $ }}
---
# Removes the members from the group whose pods are about to be stopped. Otherwise the rest might be no majority.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job.name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $job.hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 5
  activeDeadlineSeconds: 300
  template:
    metadata:
      labels:
        {{- include "weft.labels" $component | nindent 8 }}
        # Istio's sidecar would not end, nor the Job.
        sidecar.istio.io/inject: "false"
    spec:
      serviceAccountName: {{ include "weft.fullname" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        {{- include "weft.podSecurity" . | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "weft.placementOnce" . | nindent 6 }}
      initContainers:
        {{- include "weft.certificates" (dict "root" . "of" (list "admin/helm-upgrade") "once" true) | trim | nindent 8 }}
      containers:
        - name: removal
          image: {{ include "weft.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - metadata
            - remove
            - --above={{ .Values.metadata.members }}
            {{- if eq $job.hook "pre-rollback" }}
            # A revision whose members do not start has to be rolled back, too.
            - --down-after=30s
            {{- end }}
            - --metadata={{ $addresses | join "," }}
            - --cert=/identity/admin-helm-upgrade.pem
            - --key=/identity/admin-helm-upgrade.key
            - --ca=/identity/ca.pem
          securityContext:
            {{- include "weft.containerSecurity" . | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            - {name: identity, mountPath: /identity, readOnly: true}
      volumes:
        {{- include "weft.identityVolumes" (dict "root" .) | nindent 8 }}
{{- end }}
{{- end }}
{{- end }}
