{{- include "weft.defaults" . -}}
{{- if .Values.metadata.enabled }}
{{- $component := dict "root" . "component" "metadata" }}
{{- with .Values.metadata }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "weft.fullname" $ }}-metadata
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  annotations:
    # A later upgrade may add members only if a rollback to this revision would remove them again.
    weft/removes-members-on-rollback: "true"
spec:
  serviceName: {{ include "weft.fullname" $ }}-metadata
  replicas: {{ .members }}
  # Pods are numbered as members are: from 1.
  ordinals:
    start: 1
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy:
    type: RollingUpdate
    # Without it, Kubernetes 1.34 may replace a pod by one of the same old revision, again and again, when `replicas` has shrunk.
    rollingUpdate: {partition: 0}
  {{- if .persistence.enabled }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  {{- end }}
  selector:
    matchLabels:
      {{- include "weft.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "weft.labels" $component | nindent 8 }}
        {{- with .podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # For `kubectl exec` and `kubectl logs`, which would say each time which container they chose.
        kubectl.kubernetes.io/default-container: metadata
        checksum/config: {{ include (print $.Template.BasePath "/metadata/config.yaml") $ | sha256sum }}
        {{- with .podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "weft.fullname" $ }}
      automountServiceAccountToken: false
      # weft needs none of the variables that Kubernetes would add for each Service.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        {{- include "weft.podSecurity" $ | nindent 8 }}
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "weft.placement" (merge (dict "affinity" (include "weft.memberAffinity" $ | fromJson)) .) | nindent 6 }}
      {{- if ne .spread "none" }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          {{- if eq .spread "required" }}
          # While there are fewer hosts than members, a second one on a host counts as a skew of two.
          minDomains: {{ .members }}
          whenUnsatisfiable: DoNotSchedule
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels:
              {{- include "weft.selector" $component | nindent 14 }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "weft.selector" $component | nindent 14 }}
      {{- end }}
      {{- $number := list (dict "name" "MEMBER" "valueFrom" (dict "fieldRef" (dict "fieldPath" "metadata.labels['apps.kubernetes.io/pod-index']"))) }}
      initContainers:
        {{- include "weft.certificates" (dict "root" $ "of" (list "metadata/$(MEMBER)" "admin/operator") "env" $number) | trim | nindent 8 }}
      containers:
        - name: metadata
          image: {{ include "weft.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args:
            - metadata
            - --config=/etc/weft/weft.toml
            - --drain=30s
            - --set=member=$(MEMBER)
            # Not in the file, which members of an older release read, too, until they are upgraded.
            - --set=follow_members=true
            - --set=identity.cert=/identity/metadata-$(MEMBER).pem
            - --set=identity.key=/identity/metadata-$(MEMBER).key
            - --set=identity.ca=/identity/ca.pem
            {{- include "weft.settings" .settings | trim | nindent 12 }}
          env:
            {{- toYaml $number | nindent 12 }}
            # For `kubectl exec … -- weft status`: whoever may exec into this pod may administer.
            - {name: WEFTADMIN_METADATA, value: {{ include "weft.metadataAddresses" $ | replace "\"" "" | replace ", " "," | quote }}}
            - {name: WEFTADMIN_CERT, value: /identity/admin-operator.pem}
            - {name: WEFTADMIN_KEY, value: /identity/admin-operator.key}
            - {name: WEFTADMIN_CA, value: /identity/ca.pem}
          ports:
            - {name: fabric, containerPort: 7400, protocol: UDP}
            - {name: admin, containerPort: 7401, protocol: TCP}
          {{- include "weft.probes" "/ready" | nindent 10 }}
          securityContext:
            {{- include "weft.containerSecurity" $ | nindent 12 }}
          resources:
            {{- toYaml .resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/weft, readOnly: true}
            - {name: identity, mountPath: /identity, readOnly: true}
            - {name: data, mountPath: /var/lib/weft}
      volumes:
        - name: config
          configMap:
            name: {{ include "weft.fullname" $ }}-metadata
        {{- include "weft.identityVolumes" (dict "root" $) | nindent 8 }}
        {{- if not .persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
  {{- if .persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .persistence.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .persistence.size }}
  {{- end }}
{{- end }}
{{- end }}
