{{- include "weft.defaults" . -}}
{{- /* What can't work is refused here, with what to do instead. */ -}}
{{- $fullname := include "weft.fullname" . -}}
{{- with .Values }}
{{- if .metadata.enabled }}
{{- if not (has (int .metadata.members) (list 1 3 5)) }}
{{- fail (printf "metadata.members is %v: use 1, 3 or 5. An even number can lose no more members than one less, and more than 5 only makes every write slower." .metadata.members) }}
{{- end }}
{{- if .externalMetadata }}
{{- fail "externalMetadata is set and metadata.enabled is true: node daemons and routers could not tell which group to use. Set metadata.enabled=false, or leave externalMetadata empty." }}
{{- end }}
{{- else if and (or .node.enabled .router.enabled) (not .externalMetadata) }}
{{- if or .node.enabled (not (or .router.kubernetes .router.endpoints .router.endpointPicker.engineLabels)) }}
{{- fail "metadata.enabled is false and externalMetadata is empty: name the members of the other release, such as --set 'externalMetadata={weft-metadata-1.weft.svc:7400}'. For routers alone, in front of plain engines, set node.enabled=false, and say where engines are with router.kubernetes or router.endpoints." }}
{{- else if not (or .router.keyless .router.keysSecret) }}
{{- fail "Without metadata members, routers know only the tenants of router.keysSecret, and would refuse all requests: set that, or set router.keyless=true to serve everybody who can connect." }}
{{- end }}
{{- end }}
{{- if and (eq .tls.mode "existingSecret") (not .tls.secretName) }}
{{- fail "tls.mode is existingSecret and tls.secretName is empty: run `weft certs init --dir certs --cluster <cluster>`, `kubectl create secret generic weft-ca --from-file=certs/ca.pem --from-file=certs/ca.key`, and set tls.secretName=weft-ca." }}
{{- end }}
{{- if and (eq .tls.mode "selfSigned") .externalMetadata }}
{{- fail "tls.mode is selfSigned in a release without the metadata group: its CA would not be that of the group. Copy the group's CA Secret for these pods into this namespace, such as weft-ca-node for node daemons, and set tls.mode=existingSecret and tls.secretName=weft-ca." }}
{{- end }}
{{- if contains ":" (base .image.repository) }}
{{- fail (printf "image.repository is %s: set only the name here, the tag in image.tag, and a digest in image.digest." .image.repository) }}
{{- end }}
{{- if and .engines.namespaces (not .node.enabled) }}
{{- fail "engines.namespaces is set and node.enabled is false: engines would have no daemon to attach to. Set it in the release with the node daemons, and name the engines' Services in router.kubernetes of this one." }}
{{- end }}
{{- if and .node.enabled .node.disk.path (not .node.disk.size) }}
{{- fail "node.disk.path is set and node.disk.size is empty: set how much of all its drives the tier may use, such as --set node.disk.size=2TiB." }}
{{- end }}
{{- if and .node.enabled .node.network.host .node.network.secondary }}
{{- fail "node.network.host is true and node.network.secondary is set: Multus adds no interfaces to pods on the host's network. Name the host's interfaces in node.network.rails instead." }}
{{- end }}
{{- if and .node.enabled .node.network.host .networkPolicy.enabled (not .networkPolicy.hosts) }}
{{- fail "node.network.host is true and networkPolicy.hosts is empty: the network policies would keep daemons from the members. Name the hosts' addresses, such as --set 'networkPolicy.hosts={10.0.0.0/16}'." }}
{{- end }}
{{- if and .node.enabled .node.rdma.enabled (not (or .node.rdma.resources .node.privileged)) }}
{{- fail "node.rdma.enabled is true and node.rdma.resources is empty: daemons would see no device. Name the resource of your RDMA device plugin, such as --set 'node.rdma.resources.rdma/hca_shared_devices_a=1'." }}
{{- end }}
{{- if and .node.enabled .node.object.url (not .node.object.size) }}
{{- fail "node.object.url is set and node.object.size is empty: set how much all node daemons together may store there, such as --set node.object.size=10TiB." }}
{{- end }}
{{- if and .router.enabled .router.httpRoute.enabled (not .router.httpRoute.parentRefs) }}
{{- fail "router.httpRoute.enabled is true and router.httpRoute.parentRefs is empty: name the Gateway, such as --set 'router.httpRoute.parentRefs[0].name=inference'." }}
{{- end }}
{{- if and .router.enabled (not .router.engineCaSecret) }}
{{- range concat .router.endpoints .router.kubernetes }}
{{- if or .tls (hasPrefix "https://" (.url | default "")) }}
{{- fail (printf "router.engineCaSecret is empty, and engines of %s speak TLS: routers need a CA to verify their certificates. Name a Secret with the engines' CA under ca.crt." (.url | default .selector)) }}
{{- end }}
{{- end }}
{{- end }}
{{- range .router.models }}
{{- if and $.Values.router.enabled (not (or .volume (contains "/" (.repository | default .name)))) }}
{{- fail (printf "router.models: %s is not the name of a model on Hugging Face, such as Qwen/Qwen3-8B. Add that as its `repository`, or a `volume` with its tokenizer." .name) }}
{{- end }}
{{- end }}
{{- with .router.endpointPicker }}
{{- if and $.Values.router.enabled .enabled $.Values.networkPolicy.enabled (not .gateways) }}
{{- fail "router.endpointPicker.enabled is true and router.endpointPicker.gateways is empty: no gateway could reach it. Name their pods, such as --set 'router.endpointPicker.gateways[0].namespaceSelector.matchLabels.kubernetes\\.io/metadata\\.name=gateways'." }}
{{- end }}
{{- if and $.Values.router.enabled .engineLabels (not .enabled) }}
{{- fail "router.endpointPicker.engineLabels is set and router.endpointPicker.enabled is false: an InferencePool needs an endpoint picker. Set it to true." }}
{{- end }}
{{- end }}
{{- with .router.autoscaling }}
{{- if and $.Values.router.enabled .keda.enabled (not .enabled) }}
{{- fail "router.autoscaling.keda.enabled is true and router.autoscaling.enabled is false: set both." }}
{{- end }}
{{- if and $.Values.router.enabled .keda.enabled (not .keda.prometheus) }}
{{- fail "router.autoscaling.keda.enabled is true and router.autoscaling.keda.prometheus is empty: set the URL of the Prometheus that scrapes the routers, such as http://prometheus-operated.monitoring.svc:9090." }}
{{- end }}
{{- end }}
{{- if and .router.autoscaling.enabled (gt (int .router.autoscaling.minReplicas) (int .router.autoscaling.maxReplicas)) }}
{{- fail (printf "router.autoscaling: minReplicas %v is over maxReplicas %v." .router.autoscaling.minReplicas .router.autoscaling.maxReplicas) }}
{{- end }}
{{- range $role, $values := pick .AsMap "metadata" "router" }}
{{- range $kind, $amounts := ternary (pick ($values.resources | default dict) "requests" "limits") dict $values.enabled }}
{{- range $resource, $amount := $amounts }}
{{- if not (regexMatch "[0-9](m|k|Ki|[MGTPE]i?)?$" (toString $amount)) }}
{{- fail (printf "%s.resources.%s.%s is %v, which is not a valid quantity in Kubernetes: expected a value such as %s." $role $kind $resource $amount (eq $resource "cpu" | ternary "500m" "8Gi")) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- $blocks := mul (int64 .metadata.blocksMax) 32 }}
{{- with and .metadata.enabled (dig "limits" "memory" "" (.metadata.resources | default dict)) }}
{{- if ge $blocks (include "weft.bytes" . | int64) }}
{{- fail (printf "metadata.blocksMax is %d, for which a member takes %d MiB, and metadata.resources.limits.memory is %v: members would be killed as the directory fills. Raise the limit to twice as much at least, or have fewer blocks." (int64 $.Values.metadata.blocksMax) (div $blocks 1048576) .) }}
{{- end }}
{{- end }}
{{- if gt (int64 .metadata.blocksMax) 134217600 }}
{{- fail (printf "metadata.blocksMax is %d: expected at most 134217600. Nodes that hold more blocks list a sample of them, see docs/sizing.md." (int64 .metadata.blocksMax)) }}
{{- end }}
{{- with and .router.enabled (dig "limits" "memory" "" (.router.resources | default dict)) }}
{{- if ge (mul (include "weft.mib" $.Values.router.indexMemory) 1048576) (include "weft.bytes" . | int64) }}
{{- fail (printf "router.indexMemory is %s and router.resources.limits.memory is %v: routers would be killed as the index fills. Raise the limit above it, by a GiB at least, or take less for the index." $.Values.router.indexMemory .) }}
{{- end }}
{{- end }}
{{- range $key := list "member" "members" "data" "identity" "fabric" "admin" "blocks_max" }}
{{- if hasKey $.Values.metadata.settings $key }}{{ fail (printf "metadata.settings.%s: the chart sets it itself." $key) }}{{ end }}
{{- end }}
{{- range $key := list "name" "metadata" "identity" "fabric" "bulk" "admin" "socket" "state_dir" "host_memory" "allow_uids" "labels" "disk.path" "disk.size" "disk.admission" "disk.write_budget" "object.url" "object.size" "at_rest.key_file" "drain.within" }}
{{- if hasKey $.Values.node.settings $key }}{{ fail (printf "node.settings.%s: the chart sets it itself; see values.yaml." $key) }}{{ end }}
{{- end }}
{{- range $key := list "name" "metadata" "identity" "fabric" "http" "admin" "models" "endpoints" "index_bytes" "ext_proc.listen" "ext_proc.client_ca" "traces.collector" "traces.share" "cache_salt" "keys.keyless" "keys.file" "tls.cert" "tls.key" "engine_tls.ca" }}
{{- if hasKey $.Values.router.settings $key }}{{ fail (printf "router.settings.%s: the chart sets it itself; see values.yaml." $key) }}{{ end }}
{{- end }}
{{- end }}
{{- /* Against what runs: empty in `helm template`, and at the first install. */ -}}
{{- if and .Values.externalMetadata (not .Values.metadata.enabled) }}
{{- $secret := include "weft.caSecret" . }}
{{- range $role := list "node" "router" }}
{{- $restricted := printf "%s-%s" $secret $role }}
{{- if and (index $.Values $role).enabled (lookup "v1" "Secret" $.Release.Namespace $secret) (not (lookup "v1" "Secret" $.Release.Namespace $restricted)) }}
{{- fail (printf "%s pods would not start without the Secret %s: they no longer use %s, whose CA can issue certificates for every role. Upgrade the release with the metadata members, copy that Secret from its namespace, and upgrade this release again. Then delete %s here." $role $restricted $secret $secret) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and .Values.engines.namespaces (lookup "v1" "Namespace" "" "kube-system") }}
{{- range without .Values.engines.namespaces .Release.Namespace }}
{{- if not (lookup "v1" "Namespace" "" .) }}
{{- fail (printf "engines.namespaces has %s, which does not exist: `kubectl create namespace %s`, or take it off the list." . .) }}
{{- end }}
{{- end }}
{{- end }}
{{- /* Every namespace has this ConfigMap, so without it nothing could be looked up. */ -}}
{{- if and .Values.metadata.enabled (eq .Values.tls.mode "existingSecret") .Values.tls.delegate (lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt") }}
{{- if not (lookup "v1" "Secret" .Release.Namespace .Values.tls.secretName) }}
{{- fail (printf "tls.secretName is %s, and namespace %s has no such Secret: create it first, with `weft certs init --dir ca --cluster %s` and `kubectl create secret generic %s --namespace %s --from-file=ca/ca.pem --from-file=ca/ca.key`." .Values.tls.secretName .Release.Namespace .Values.cluster .Values.tls.secretName .Release.Namespace) }}
{{- end }}
{{- end }}
{{- /* Which hosts an affinity of the user's leaves out is not known here. */ -}}
{{- if and (include "weft.yieldsToEngines" .) .Values.node.checkHosts (not (dig "nodeAffinity" "requiredDuringSchedulingIgnoredDuringExecution" "" (.Values.node.affinity | default dict))) }}
{{- $new := list }}
{{- range include "weft.pools" . | fromJsonArray }}{{ if .isNew }}{{ $new = append $new .name }}{{ end }}{{ end }}
{{- with and $new (include "weft.shortages" (dict "root" . "pools" $new "pods" (lookup "v1" "Pod" "" "").items) | fromJsonArray) }}
{{- fail (printf "Node daemons have no room beside the pods that run:%s\nOr set node.checkHosts=false: engines on these hosts then run without the cache." (include "weft.someLines" .)) }}
{{- end }}
{{- end }}
{{- if and .Release.IsInstall .Values.node.enabled .Values.node.checkHosts }}
{{- $selectors := list (include "weft.hosts" . | fromJson).all }}
{{- $usual := list dict (dict "nvidia.com/gpu.present" "true") }}
{{- if has (first $selectors) $usual }}{{ $selectors = $usual }}{{ end }}
{{- $folders := list .Values.node.socketDir .Values.node.stateDir }}
{{- range include "weft.drives" . | fromJsonArray }}{{ $folders = append $folders .host }}{{ end }}
{{- $folder := printf "weft-%s" .Release.Namespace }}
{{- $release := list .Release.Namespace .Release.Name }}
{{- range (lookup "apps/v1" "DaemonSet" "" "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $its := list .metadata.namespace (get $labels "app.kubernetes.io/instance") }}
{{- if and (eq (get $labels "app.kubernetes.io/part-of") "weft") (not (deepEqual $its $release)) (has (.spec.template.spec.nodeSelector | default dict) $selectors) }}
{{- range .spec.template.spec.volumes }}
{{- if and .hostPath (has .hostPath.path $folders) }}
{{- fail (printf "node daemons of the release %s in namespace %s already use %s on these hosts, and a folder belongs to one cluster. Give this release its own folders, such as --set node.socketDir=/run/%s,node.stateDir=/var/lib/%s, or other hosts with node.nodeSelector." (last $its) (first $its) .hostPath.path $folder $folder) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- with and .Values.metadata.enabled (ne .Values.tls.mode "existingSecret") (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-connection" $fullname)) }}
{{- if ne .data.cluster $.Values.cluster }}
{{- fail (printf "cluster goes from %q to %q, and certificates of one are refused by the other. Set it back: a cluster keeps the name that it was installed with." .data.cluster $.Values.cluster) }}
{{- end }}
{{- end }}
{{- with and .Values.metadata.enabled (lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-metadata" $fullname)) }}
{{- $running := int .spec.replicas }}
{{- if and (gt (int $.Values.metadata.members) $running) (not (has "--set=follow_members=true" (index .spec.template.spec.containers 0).args)) }}
{{- fail (printf "metadata.members goes from %d to %v, and members of the running release do not admit new ones by themselves: upgrade with metadata.members=%d first, then again with %v." $running $.Values.metadata.members $running $.Values.metadata.members) }}
{{- end }}
{{- if and (gt $running 0) (ge (int $.Values.metadata.members) (mul 2 $running)) (not (dig "metadata" "annotations" "weft/removes-members-on-rollback" "" .)) }}
{{- fail (printf "metadata.members goes from %d to %v, and a rollback to the running revision would leave no majority, since its chart does not remove members then: upgrade with metadata.members=%d first, then again with %v." $running $.Values.metadata.members $running $.Values.metadata.members) }}
{{- end }}
{{- range .spec.template.spec.volumes }}
{{- if and (eq .name "ca") (ne $.Values.tls.mode "existingSecret") }}
{{- $secret := include "weft.caSecret" $ }}
{{- $made := hasKey .secret "items" }}
{{- if or (ne $made (eq $.Values.tls.mode "certManager")) (ne .secret.secretName $secret) }}
{{- fail (printf "tls.mode=%s would make another CA, in the Secret %s: pods would restart with certificates that the others refuse, and the upgrade would stop half way. Keep the CA that runs with --set tls.mode=%s,tls.secretName=%s." $.Values.tls.mode $secret ($made | ternary "certManager" "existingSecret") .secret.secretName) }}
{{- end }}
{{- end }}
{{- end }}
{{- $claims := .spec.volumeClaimTemplates }}
{{- if and $.Values.metadata.persistence.enabled (not $claims) }}
{{- fail (printf "metadata.persistence.enabled goes from false to true, and Kubernetes refuses to change the volumes of a StatefulSet: `helm uninstall %s --namespace %s`, then install it again. Tenants and their API keys have to be added anew." $.Release.Name $.Release.Namespace) }}
{{- end }}
{{- range $claims }}
{{- if not $.Values.metadata.persistence.enabled }}
{{- fail "metadata.persistence.enabled goes from true to false: Kubernetes refuses to change the volumes of a StatefulSet, and the group would lose its log. Set it back." }}
{{- end }}
{{- $class := .spec.storageClassName | default "" }}
{{- $wanted := $.Values.metadata.persistence.storageClassName | default "" }}
{{- if ne $class $wanted }}
{{- fail (printf "metadata.persistence.storageClassName goes from %q to %q, and Kubernetes refuses to change the volumes of a StatefulSet. `kubectl delete statefulset %s-metadata --cascade=orphan`, and upgrade again: members get the new class as their volumes are replaced, see \"A member's volume\" in the chart's README." $class $wanted $fullname) }}
{{- end }}
{{- $now := .spec.resources.requests.storage }}
{{- if ne (include "weft.bytes" $now) (include "weft.bytes" $.Values.metadata.persistence.size) }}
{{- fail (printf "metadata.persistence.size goes from %v to %v, and Kubernetes refuses to change the volumes of a StatefulSet. Grow each claim with `kubectl patch pvc data-%s-metadata-1 …`, then `kubectl delete statefulset %s-metadata --cascade=orphan`, and upgrade again." $now $.Values.metadata.persistence.size $fullname $fullname) }}
{{- end }}
{{- end }}
{{- end }}
