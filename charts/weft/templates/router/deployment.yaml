{{- include "weft.defaults" . -}}
{{- if .Values.router.enabled }}
{{- $component := dict "root" . "component" "router" }}
{{- $metadata := include "weft.metadataAddresses" . }}
{{- with .Values.router }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "weft.fullname" $ }}-router
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  {{- if not .autoscaling.enabled }}
  replicas: {{ .replicas }}
  {{- end }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  minReadySeconds: 5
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
        kubectl.kubernetes.io/default-container: router
        checksum/config: {{ include "weft.configChecksum" $component }}
        {{- with .podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "weft.fullname" $ }}
      automountServiceAccountToken: false
      # weft needs none of the variables that Kubernetes would add for each Service.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .lameDuckSeconds .drainSeconds 15 }}
      securityContext:
        {{- include "weft.podSecurity" $ | nindent 8 }}
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "weft.placement" . | nindent 6 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              {{- include "weft.selector" $component | nindent 14 }}
      {{- $name := list (dict "name" "POD_NAME" "valueFrom" (dict "fieldRef" (dict "fieldPath" "metadata.name"))) }}
      {{- if $metadata }}
      initContainers:
        {{- include "weft.certificates" (dict "root" $ "of" (list "router/$(POD_NAME)") "env" $name) | trim | nindent 8 }}
      {{- end }}
      containers:
        - name: router
          image: {{ include "weft.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args:
            - router
            - --config=/etc/weft/weft.toml
            - --drain={{ .drainSeconds }}s
            - --set=name=$(POD_NAME)
            {{- if $metadata }}
            - --set=identity.cert=/identity/router-$(POD_NAME).pem
            - --set=identity.key=/identity/router-$(POD_NAME).key
            - --set=identity.ca=/identity/ca.pem
            {{- end }}
            {{- include "weft.settings" .settings | trim | nindent 12 }}
          env:
            {{- toYaml $name | nindent 12 }}
            # Where tokenizers are downloaded to.
            - {name: HF_HOME, value: /huggingface}
            {{- with .cacheSalt }}
            {{- if .secretName }}
            - name: WEFT_CACHE_SALT
              valueFrom:
                secretKeyRef: {name: {{ .secretName }}, key: {{ .key }}}
            {{- end }}
            {{- end }}
          {{- with .huggingFaceSecret }}
          envFrom:
            - secretRef: {name: {{ . }}}
          {{- end }}
          ports:
            - {name: http, containerPort: 8080, protocol: TCP}
            - {name: admin, containerPort: 7421, protocol: TCP}
            - {name: fabric, containerPort: 7420, protocol: UDP}
            {{- if .endpointPicker.enabled }}
            - {name: picker, containerPort: 9002, protocol: TCP}
            {{- end }}
          lifecycle:
            # Goes on serving while Services and load balancers take it out.
            preStop:
              sleep:
                seconds: {{ .lameDuckSeconds }}
          {{- include "weft.probes" "/started" | nindent 10 }}
          securityContext:
            {{- include "weft.containerSecurity" $ | nindent 12 }}
          resources:
            {{- toYaml .resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/weft, readOnly: true}
            - {name: huggingface, mountPath: /huggingface}
            {{- if $metadata }}
            - {name: identity, mountPath: /identity, readOnly: true}
            - {name: state, mountPath: /state}
            {{- end }}
            {{- if .keysSecret }}
            - {name: keys, mountPath: /keys, readOnly: true}
            {{- end }}
            {{- if include "weft.engineServices" $ | fromJsonArray }}
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            {{- end }}
            {{- if .tlsSecret }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
            {{- if .engineCaSecret }}
            - {name: engine-ca, mountPath: /engine-ca, readOnly: true}
            {{- end }}
            {{- if .endpointPicker.clientCaSecret }}
            - {name: gateway-ca, mountPath: /gateway-ca, readOnly: true}
            {{- end }}
            {{- range $index, $model := .models }}
            {{- if $model.volume }}
            - {name: model-{{ $index }}, mountPath: /models/{{ $index }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "weft.fullname" $ }}-router
        - name: huggingface
          emptyDir: {}
        {{- if $metadata }}
        {{- include "weft.identityVolumes" (dict "root" $ "role" "router") | nindent 8 }}
        # In memory, since it has the tenants' salts.
        - name: state
          emptyDir: {medium: Memory, sizeLimit: 64Mi}
        {{- end }}
        {{- with .keysSecret }}
        - name: keys
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- if include "weft.engineServices" $ | fromJsonArray }}
        # As Kubernetes would mount it into every container, the one with the CA's key among them.
        - name: account
          projected:
            defaultMode: 0440
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3600}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
        {{- end }}
        {{- with .tlsSecret }}
        - name: tls
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- with .engineCaSecret }}
        - name: engine-ca
          secret: {secretName: {{ . }}, defaultMode: 0440, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        {{- with .endpointPicker.clientCaSecret }}
        - name: gateway-ca
          secret: {secretName: {{ . }}, defaultMode: 0440, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        {{- range $index, $model := .models }}
        {{- with $model.volume }}
        - name: model-{{ $index }}
          {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- end }}
{{- end }}
{{- end }}
