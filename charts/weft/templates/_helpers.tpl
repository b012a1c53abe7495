{{/* The chart's name is its alias, where another chart has it under one. What is too long ends with a hash, so that two that begin alike stay apart. */}}
{{- define "weft.fullname" -}}
{{- $name := contains .Chart.Name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if gt (len $name) 40 -}}
{{- $name = printf "%s-%s" (trunc 33 $name | trimSuffix "-") (sha256sum $name | trunc 6) -}}
{{- end -}}
{{- $name | trimSuffix "-" -}}
{{- end -}}

{{/* Labels of every object. Takes the root and a component. Neither they nor a tag may have the `+` of a version. */}}
{{- define "weft.labels" -}}
helm.sh/chart: {{ printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_" }}
app.kubernetes.io/version: {{ .root.Chart.AppVersion | replace "+" "_" | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
app.kubernetes.io/part-of: weft
{{ include "weft.selector" . }}
{{- end -}}

{{- define "weft.selector" -}}
app.kubernetes.io/name: {{ .root.Chart.Name }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
app.kubernetes.io/component: {{ .component }}
{{- end -}}

{{- define "weft.image" -}}
{{- with .Values.image -}}
{{- if .digest -}}
{{ .repository }}@{{ .digest }}
{{- else -}}
{{ .repository }}:{{ .tag | default ($.Chart.AppVersion | replace "+" "_") }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Every interface of the pod, and the pod's own address, as an address to bind begins. */}}
{{- define "weft.any" -}}
{{- eq .Values.ipFamily "IPv6" | ternary "[::]" "0.0.0.0" -}}
{{- end -}}
{{- define "weft.podIP" -}}
{{- eq .Values.ipFamily "IPv6" | ternary "[$(POD_IP)]" "$(POD_IP)" -}}
{{- end -}}

{{/* A size such as 64GiB, or 64Gi as Kubernetes writes it, in MiB. */}}
{{- define "weft.mib" -}}
{{- $number := regexFind "^[0-9]+" . | int64 -}}
{{- $unit := regexFind "[MGT]i" . -}}
{{- mul $number (get (dict "Mi" 1 "Gi" 1024 "Ti" 1048576) $unit) -}}
{{- end -}}

{{/* The same size as weft writes it. */}}
{{- define "weft.size" -}}
{{- trimSuffix "B" . }}B
{{- end -}}

{{/* A size of Kubernetes, such as 10Gi, in bytes: the API server writes 1024Gi as 1Ti. */}}
{{- define "weft.bytes" -}}
{{- divf (include "weft.thousandths" .) 1000 | ceil | int64 -}}
{{- end -}}

{{/* Any quantity of Kubernetes, such as 500m of a core, in thousandths. */}}
{{- define "weft.thousandths" -}}
{{- $unit := regexFind "[a-zA-Z]*$" (toString .) -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18
      "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 "Ei" 1152921504606846976 -}}
{{- mulf (toString . | trimSuffix $unit) (get $units $unit) 1000 | ceil | int64 -}}
{{- end -}}

{{/* The drives of a node daemon, as JSON: the volume of each, its folder on the host, and where the daemon sees it. */}}
{{- define "weft.drives" -}}
{{- $paths := .Values.node.disk.path -}}
{{- if kindIs "string" $paths -}}
{{- $paths = regexReplaceAll "\\s*,\\s*/" $paths "\n/" | splitList "\n" | compact -}}
{{- end -}}
{{- $drives := list -}}
{{- range $index, $path := $paths -}}
{{- $name := eq $index 0 | ternary "disk" (printf "disk-%d" $index) -}}
{{- $drives = append $drives (dict "name" $name "host" $path "mount" (printf "/var/lib/weft-%s" $name)) -}}
{{- end -}}
{{- toJson $drives -}}
{{- end -}}

{{/* Memory of a node daemon besides its host memory, in MiB. Takes the root, and that `memory`. A test in node/src/node/memory.rs compares it with its needs. */}}
{{- define "weft.overhead" -}}
{{- $drives := include "weft.drives" .root | fromJsonArray -}}
{{- with .root.Values.node -}}
{{- $mib := add 1888 (div (include "weft.mib" $.memory) 208) (mul 64 (len $drives)) -}}
{{- if $drives }}{{ $mib = add $mib (div (mul 5 (include "weft.mib" .disk.size)) 16384) }}{{ end -}}
{{- if .object.url }}{{ $mib = add $mib (min 8192 (div (include "weft.mib" .object.size) 4096)) }}{{ end -}}
{{- if .overhead }}{{ include "weft.mib" .overhead }}{{ else }}{{ max 2048 $mib }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* Fabric address of a member of this release: a Service of its own, so that it stays while pods come and go. */}}
{{- define "weft.memberAddress" -}}
{{ include "weft.fullname" .root }}-metadata-{{ .member }}.{{ .root.Release.Namespace }}.svc:7400
{{- end -}}

{{/*
Fabric addresses of the metadata group, as the inside of a TOML or JSON array. Empty for routers alone, which need no certificates either.
*/}}
{{- define "weft.metadataAddresses" -}}
{{- $addresses := .Values.externalMetadata -}}
{{- if .Values.metadata.enabled -}}
{{- $addresses = list -}}
{{- range $member := untilStep 1 (add1 .Values.metadata.members | int) 1 -}}
{{- $addresses = append $addresses (include "weft.memberAddress" (dict "root" $ "member" $member)) -}}
{{- end -}}
{{- end -}}
{{- range $index, $address := $addresses -}}
{{- if $index }}, {{ end }}{{ $address | quote }}
{{- end -}}
{{- end -}}

{{/* The setting of node daemons and routers. They find members that come later by the last address, and need no restart for them. */}}
{{- define "weft.metadataSetting" -}}
metadata = [{{ include "weft.metadataAddresses" . }}{{ if .Values.metadata.enabled }}, {{ include "weft.memberAddress" (dict "root" . "member" "any") | quote }}{{ end }}]
{{- end -}}

{{/* Changes if the pods of a `component` have to read their configuration again. Takes the root, too. */}}
{{- define "weft.configChecksum" -}}
{{- $config := include (printf "%s/%s/config.yaml" .root.Template.BasePath .component) .root -}}
{{- if .root.Values.metadata.enabled -}}
{{- $config = replace (include "weft.metadataSetting" .root) "" $config -}}
{{- end -}}
{{- /* Each pool of daemons has its size in its arguments. */ -}}
{{- regexReplaceAll "host_memory = .*" $config "" | sha256sum -}}
{{- end -}}

{{/* Begins the names of objects outside of namespaces. */}}
{{- define "weft.globalName" -}}
{{ include "weft.fullname" . }}.{{ .Release.Namespace }}
{{- end -}}

{{/* Services whose pods are engines, with what `router.kubernetes` says of each, as JSON. One is that of the pool's pods. Those of injected pods have no port, and only tell which are ready. */}}
{{- define "weft.engineServices" -}}
{{- $services := .Values.router.kubernetes -}}
{{- if .Values.router.endpointPicker.engineLabels -}}
{{- $services = append $services (dict "selector" (printf "kubernetes.io/service-name=%s-engines" (include "weft.fullname" .))) -}}
{{- end -}}
{{- range .Values.engines.namespaces -}}
{{- $services = append $services (dict "namespace" . "selector" (printf "kubernetes.io/service-name=%s-injected" (include "weft.fullname" $))) -}}
{{- end -}}
{{- toJson $services -}}
{{- end -}}

{{/*
Namespaces that were taken off `engines.namespaces` and still have their claim, as JSON. Volumes are looked up only by a release
that has made some, and so has the permission. Its DaemonSet shows that.
*/}}
{{- define "weft.closedNamespaces" -}}
{{- $name := include "weft.fullname" . -}}
{{- $closed := list -}}
{{- if .Values.node.enabled -}}
{{- $daemons := lookup "apps/v1" "DaemonSet" .Release.Namespace (printf "%s-node" $name) -}}
{{- if or .Values.engines.namespaces (regexMatch "\"--set=allow_gids=.65532|weft/closed-namespaces" (toJson $daemons)) -}}
{{- range (lookup "v1" "PersistentVolume" "" "").items -}}
{{- $namespace := dig "spec" "claimRef" "namespace" "" . -}}
{{- $isOurs := eq .metadata.name (printf "%s.%s" (include "weft.globalName" $) $namespace) -}}
{{- if and $isOurs (ne (dig "status" "phase" "" .) "Released") (not (has $namespace $.Values.engines.namespaces)) -}}
{{- $closed = append $closed $namespace -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $closed -}}
{{- end -}}

{{- define "weft.caSecret" -}}
{{- .Values.tls.secretName | default (printf "%s-ca" (include "weft.fullname" .)) -}}
{{- end -}}

{{- define "weft.log" -}}
[log]
level = {{ .Values.log.level | quote }}
format = {{ .Values.log.format | quote }}
{{- end -}}

{{- define "weft.podSecurity" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
fsGroupChangePolicy: OnRootMismatch
seccompProfile:
  type: RuntimeDefault
{{- end -}}

{{- define "weft.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end -}}

{{/*
Of a container that writes to folders of the host. Takes the root, and capabilities to `add`. SELinux denies that to the usual type
of containers, and Kubernetes does not relabel such folders. OpenShift always enforces SELinux.
*/}}
{{- define "weft.hostFolderSecurity" -}}
{{- $security := include "weft.containerSecurity" .root | fromYaml -}}
{{- with .add -}}
{{- $_ := set $security.capabilities "add" . -}}
{{- end -}}
{{- $node := .root.Values.node -}}
{{- if $node.privileged -}}
{{- $security = dict "privileged" true "readOnlyRootFilesystem" true -}}
{{- end -}}
{{- if $node.seLinuxOptions -}}
{{- $_ := set $security "seLinuxOptions" $node.seLinuxOptions -}}
{{- else if and (not $node.privileged) (.root.Capabilities.APIVersions.Has "security.openshift.io/v1") -}}
{{- $_ := set $security "seLinuxOptions" (dict "type" "spc_t") -}}
{{- end -}}
{{- toYaml $security -}}
{{- end -}}

{{/*
Containers that issue the certificates of this pod from its CA: one before the pod's own container starts, and a sidecar that issues
them anew when half of their time is over; processes take up new files by themselves. Nobody else mounts the CA's key. Takes the
root, `of`: whose certificates, as `role/name`, the environment that these are made from, and `once` for a pod that ends by itself.
*/}}
{{- define "weft.certificates" -}}
{{- $names := .once | default false | ternary (list "certificates") (list "certificates" "renew-certificates") }}
{{- range $name := $names }}
- name: {{ $name }}
  {{- if eq $name "renew-certificates" }}
  # A sidecar: an init container that goes on.
  restartPolicy: Always
  {{- end }}
  image: {{ include "weft.image" $.root }}
  imagePullPolicy: {{ $.root.Values.image.pullPolicy }}
  args:
    - certs
    - ensure
    - --dir=/ca
    - --out=/identity
    - --valid={{ $.root.Values.tls.days | int }}d
    {{- if eq $name "renew-certificates" }}
    - --every=1h
    {{- end }}
    {{- toYaml $.of | nindent 4 }}
  {{- with $.env }}
  env:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "weft.containerSecurity" $.root | nindent 4 }}
  resources:
    requests: {cpu: 10m, memory: 16Mi}
    limits: {memory: 64Mi}
  volumeMounts:
    - {name: ca, mountPath: /ca, readOnly: true}
    - {name: identity, mountPath: /identity}
{{- end }}
{{- end -}}

{{/*
Takes the root, and the `role` of pods that have a restricted CA. Such a pod must not name the Secret of the cluster's CA anywhere:
whoever takes over its host can read every Secret that the pod names, mounted or not.
*/}}
{{- define "weft.identityVolumes" -}}
- name: ca
  secret:
    secretName: {{ include "weft.caSecret" .root }}{{ with .role }}-{{ . }}{{ end }}
    defaultMode: 0440
    {{- if eq .root.Values.tls.mode "certManager" }}
    items:
      - {key: tls.crt, path: ca.pem}
      - {key: tls.key, path: ca.key}
      {{- if .role }}
      - {key: ca.crt, path: issuer.pem}
      {{- end }}
    {{- end }}
- name: identity
  emptyDir: {medium: Memory, sizeLimit: 1Mi}
{{- end -}}

{{/* A value as TOML, on one line. */}}
{{- define "weft.toml" -}}
{{- $items := list }}
{{- if kindIs "map" . }}
{{- range $key, $value := . }}
{{- $items = append $items (printf "%s = %s" ($key | quote) (include "weft.toml" $value)) }}
{{- end }}
{{- $items | join ", " | printf "{%s}" }}
{{- else if kindIs "slice" . }}
{{- range . }}
{{- $items = append $items (include "weft.toml" .) }}
{{- end }}
{{- $items | join ", " | printf "[%s]" }}
{{- else }}
{{- toJson . }}
{{- end }}
{{- end -}}

{{- define "weft.settings" -}}
{{- range $key, $value := . }}
- {{ printf "--set=%s=%s" $key $value | quote }}
{{- end }}
{{- end -}}

{{/*
Liveness is the process and nothing else: a member without a quorum must not be killed for it. Takes the path that says whether it is ready.
*/}}
{{- define "weft.probes" -}}
startupProbe:
  httpGet: {path: /live, port: admin}
  periodSeconds: 2
  failureThreshold: 450
livenessProbe:
  httpGet: {path: /live, port: admin}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: {{ . }}, port: admin}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 2
{{- end -}}
