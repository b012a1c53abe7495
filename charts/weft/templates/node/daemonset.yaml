{{- include "weft.defaults" . -}}
{{- if .Values.node.enabled }}
{{- $component := dict "root" . "component" "node" }}
{{- $drives := include "weft.drives" $ | fromJsonArray }}
{{- range $pool := include "weft.pools" . | fromJsonArray }}
{{- $requests := include "weft.nodeRequests" (dict "root" $ "memory" $pool.memory) | fromJson }}
{{- with $.Values.node }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $pool.name }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
  annotations:
    # For the next upgrade.
    weft/pool: {{ set (pick $pool "kind" "kinds" "asked" "memory") "label" .poolLabel | toJson | quote }}
    {{- with and (not $pool.kind) (include "weft.closedNamespaces" $ | fromJsonArray) }}
    weft/closed-namespaces: {{ join "," . | quote }}
    {{- end }}
spec:
  # Engines attach again within two seconds. From then on, the daemon takes the blocks of the next one that stops.
  minReadySeconds: 5
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: {{ .maxUnavailable }}
  selector:
    matchLabels:
      {{- include "weft.selector" $component | nindent 6 }}
      {{- with $pool.kind }}
      weft/pool: {{ . | quote }}
      {{- end }}
  template:
    metadata:
      labels:
        {{- include "weft.labels" $component | nindent 8 }}
        {{- with $pool.kind }}
        weft/pool: {{ . | quote }}
        {{- end }}
        {{- with .podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # For `kubectl exec` and `kubectl logs`, which would say each time which container they chose.
        kubectl.kubernetes.io/default-container: node
        checksum/config: {{ include "weft.configChecksum" $component }}
        {{- if not (hasKey (.podAnnotations | default dict) "cluster-autoscaler.kubernetes.io/enable-ds-eviction") }}
        # Cluster Autoscaler would remove a host without engines at once, before its daemon has handed over its blocks.
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "true"
        {{- end }}
        {{- with .network.secondary }}
        k8s.v1.cni.cncf.io/networks: {{ join "," . | quote }}
        {{- end }}
        {{- with .podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "weft.fullname" $ }}
      automountServiceAccountToken: false
      {{- if .network.host }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      # weft needs none of the variables that Kubernetes would add for each Service.
      enableServiceLinks: false
      # To hand blocks over, then for what is under way (--drain, which leaving and ending each may take).
      terminationGracePeriodSeconds: {{ add .drainSeconds 60 15 }}
      securityContext:
        {{- include "weft.podSecurity" $ | nindent 8 }}
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "weft.nodePlacement" (dict "root" $ "kind" $pool.kind) | nindent 6 }}
      {{- $name := list (dict "name" "NODE_NAME" "valueFrom" (dict "fieldRef" (dict "fieldPath" "spec.nodeName"))) }}
      {{- $ip := list (dict "name" "POD_IP" "valueFrom" (dict "fieldRef" (dict "fieldPath" "status.podIP"))) }}
      initContainers:
        # Kubernetes makes both folders root's; this gives them to the daemon, and is the only thing that runs as root.
        - name: prepare
          image: {{ include "weft.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args: [prepare, --uid=65532, /run/weft, /var/lib/weft{{ range $drives }}, --drive, {{ .mount }}{{ end }}]
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            runAsGroup: 0
            {{- include "weft.hostFolderSecurity" (dict "root" $ "add" (list "CHOWN" "FOWNER")) | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: socket, mountPath: /run/weft}
            - {name: state, mountPath: /var/lib/weft}
            {{- range $drives }}
            - {name: {{ .name }}, mountPath: {{ .mount }}}
            {{- end }}
        {{- include "weft.certificates" (dict "root" $ "of" (list "node/$(NODE_NAME)") "env" $name) | trim | nindent 8 }}
      containers:
        - name: node
          image: {{ include "weft.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args:
            - node
            - --config=/etc/weft/weft.toml
            - --drain=30s
            - --set=host_memory={{ $pool.memory }}
            # In quotes: a name of digits would be a number.
            - --set=name="$(NODE_NAME)"
            # Peers are told the address that is bound, so it has to be the pod's own.
            - --set=fabric={{ include "weft.podIP" $ }}:7410
            - --set=bulk={{ include "weft.podIP" $ }}:7412
            - --set=identity.cert=/identity/node-$(NODE_NAME).pem
            - --set=identity.key=/identity/node-$(NODE_NAME).key
            - --set=identity.ca=/identity/ca.pem
            {{- if $.Values.engines.namespaces }}
            # The group of injected pods. Not in the file, which daemons of an older release read, too, until they are upgraded.
            - --set=allow_gids=[65532]
            {{- end }}
            {{- include "weft.settings" .settings | trim | nindent 12 }}
          env:
            {{- toYaml (concat $name $ip) | nindent 12 }}
          {{- with .object.secretName }}
          envFrom:
            - secretRef: {name: {{ . }}}
          {{- end }}
          ports:
            - {name: fabric, containerPort: 7410, protocol: UDP}
            - {name: bulk, containerPort: 7412, protocol: UDP}
            - {name: bulk-tcp, containerPort: 7412, protocol: TCP}
            - {name: admin, containerPort: 7411, protocol: TCP}
          {{- include "weft.probes" "/ready" | nindent 10 }}
          securityContext:
            {{- include "weft.hostFolderSecurity" (dict "root" $) | nindent 12 }}
          # Pages of shared memory are charged to who touches them first, which is the daemon: it faults all of them in.
          resources:
            requests:
              {{- toYaml $requests | nindent 14 }}
            limits:
              {{- omit $requests "cpu" | toYaml | nindent 14 }}
              {{- if and .rdma.enabled .rdma.resources }}
              {{- toYaml .rdma.resources | nindent 14 }}
              {{- end }}
          volumeMounts:
            - {name: config, mountPath: /etc/weft, readOnly: true}
            - {name: identity, mountPath: /identity, readOnly: true}
            - {name: socket, mountPath: /run/weft}
            - {name: state, mountPath: /var/lib/weft}
            {{- range $drives }}
            - {name: {{ .name }}, mountPath: {{ .mount }}}
            {{- end }}
            {{- if .atRestSecret }}
            - {name: at-rest, mountPath: /at-rest, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "weft.fullname" $ }}-node
        {{- include "weft.identityVolumes" (dict "root" $ "role" "node") | nindent 8 }}
        - name: socket
          hostPath: {path: {{ .socketDir }}, type: DirectoryOrCreate}
        - name: state
          hostPath: {path: {{ .stateDir }}, type: DirectoryOrCreate}
        {{- range $drives }}
        - name: {{ .name }}
          hostPath: {path: {{ .host | quote }}, type: DirectoryOrCreate}
        {{- end }}
        {{- with .atRestSecret }}
        - name: at-rest
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
