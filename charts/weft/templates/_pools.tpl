{{/*
The pools of hosts, as JSON. Each has a DaemonSet, since its pods have to request one amount of memory.

  name     of that DaemonSet
  kind     its hosts' value of `node.poolLabel`. The first pool has none: it takes all hosts that no other does
  kinds    of the first pool: the kinds for which a share was made a size. They stay in it
  asked    its value of `node.hostMemory` or `node.pools`
  memory   the same as a size. That of a share stays while `asked` does, whichever hosts come and go
  isNew    this install or upgrade asks for it

The result is kept in the root, since it takes requests to the API server.
*/}}
{{- define "weft.pools" -}}
{{- if not (hasKey . "weftPools") -}}
{{- $_ := set . "weftPools" (include "weft.findPools" .) -}}
{{- end -}}
{{- .weftPools -}}
{{- end -}}

{{- define "weft.findPools" -}}
{{- $node := .Values.node -}}
{{- $running := dict -}}
{{- $smallest := dict -}}
{{- if or .Values.engines.namespaces (contains "%" (toJson (list $node.hostMemory $node.pools))) -}}
{{- $running = include "weft.runningPools" . | fromJson -}}
{{- range include "weft.gpuHosts" . | fromJsonArray -}}
{{- $_ := set $smallest .kind (min .capacity (get $smallest .kind | default .capacity)) -}}
{{- end -}}
{{- end -}}

{{- $pools := dict -}}
{{- range $kind, $asked := $node.pools -}}
{{- $_ := set $pools $kind (include "weft.pool" (dict "root" $ "kind" $kind "asked" $asked "running" $running "bytes" (get $smallest $kind)) | fromJson) -}}
{{- end -}}

{{- /* Hosts without the label can only be in the first pool. Otherwise it has the smallest, so that it fits unknown ones best. */ -}}
{{- $unnamed := dict -}}
{{- range $kind, $bytes := $smallest }}{{ if not (hasKey $pools $kind) }}{{ $_ := set $unnamed $kind $bytes }}{{ end }}{{ end -}}
{{- $least := 0 -}}
{{- range $unnamed | default $smallest }}{{ $least = min . ($least | default .) }}{{ end -}}
{{- $first := include "weft.pool" (dict "root" . "kind" "" "asked" $node.hostMemory "running" $running "bytes" (get $smallest "" | default $least)) | fromJson -}}

{{- if hasSuffix "%" $node.hostMemory -}}
{{- range $kind, $pool := $running -}}
{{- if and $kind (eq $pool.asked $node.hostMemory) (not (hasKey $pools $kind)) -}}
{{- $_ := set $pools $kind $pool -}}
{{- end -}}
{{- end -}}
{{- range $kind, $bytes := omit $unnamed "" -}}
{{- $memory := include "weft.share" (dict "share" $node.hostMemory "bytes" $bytes) -}}
{{- if or (hasKey $pools $kind) (has $kind $first.kinds) -}}
{{- else if eq $memory $first.memory -}}
{{- $_ := set $first "kinds" (append $first.kinds $kind) -}}
{{- else -}}
{{- $_ := set $pools $kind (dict "kind" $kind "asked" $node.hostMemory "memory" $memory "isNew" $first.isNew) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- $name := printf "%s-node" (include "weft.fullname" .) -}}
{{- $all := list (set $first "name" $name) -}}
{{- range $kind, $pool := $pools -}}
{{- $short := regexReplaceAll "[^a-z0-9]+" (lower $kind) "-" | trunc 10 | trimSuffix "-" -}}
{{- $all = append $all (set $pool "name" (printf "%s-%s-%s" $name $short (sha256sum $kind | trunc 6))) -}}
{{- end -}}
{{- toJson $all -}}
{{- end -}}

{{/* One pool, as JSON. Takes the root, its `kind`, what is `asked`, the `running` pools, and the `bytes` of its smallest host. */}}
{{- define "weft.pool" -}}
{{- $pool := dict "kind" .kind "kinds" list "asked" .asked "isNew" true -}}
{{- $running := get .running .kind | default dict -}}
{{- if eq .asked ($running.asked | default "") -}}
{{- $pool = $running -}}
{{- else if not (hasSuffix "%" .asked) -}}
{{- $_ := set $pool "memory" (include "weft.size" .asked) -}}
{{- else if .bytes -}}
{{- $_ := set $pool "memory" (include "weft.share" (dict "share" .asked "bytes" .bytes)) -}}
{{- else if .kind -}}
{{- fail (printf "node.pools has %s for %s, but Helm sees no GPU host with %s=%s. `helm template` and Argo CD never do. Give a size, such as 1TiB." .asked .kind .root.Values.node.poolLabel .kind) -}}
{{- else -}}
{{- $hosts := include "weft.hosts" .root | fromJson -}}
{{- fail (printf "node.hostMemory is %s, but Helm sees no host with the labels %s. `helm template` and Argo CD never do. Give a size, such as node.hostMemory=1TiB." .asked (toJson ($hosts.any | default $hosts.all))) -}}
{{- end -}}
{{- toJson $pool -}}
{{- end -}}

{{/* A `share` of `bytes`, as a size. Hosts of one kind differ by some MiB, so it is in whole GiB. */}}
{{- define "weft.share" -}}
{{- div (mul .bytes (trimSuffix "%" .share | int64)) 107374182400 | max 1 }}GiB
{{- end -}}

{{/* The pools of the release that runs, by their kind, as JSON. */}}
{{- define "weft.runningPools" -}}
{{- $pools := dict -}}
{{- $labels := include "weft.selector" (dict "root" . "component" "node") | fromYaml -}}
{{- range (lookup "apps/v1" "DaemonSet" .Release.Namespace "").items -}}
{{- if deepEqual $labels (omit .spec.selector.matchLabels "weft/pool") -}}
{{- $pool := dig "metadata" "annotations" "weft/pool" "" . | default (include "weft.formerPool" $) | fromJson -}}
{{- if or (not $pool.kind) (eq $pool.label $.Values.node.poolLabel) -}}
{{- $_ := set $pools $pool.kind $pool -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $pools -}}
{{- end -}}

{{/*
The one pool of a release up to 03f06e94, as JSON. It has not noted what was asked. Today's value counts as that, unless it
gives another size for every host.
*/}}
{{- define "weft.formerPool" -}}
{{- $asked := .Values.node.hostMemory -}}
{{- $config := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-node" (include "weft.fullname" .)) -}}
{{- $memory := dig "data" "weft.toml" "" $config | regexFind "host_memory = \"[^\"]+" | trimPrefix "host_memory = \"" -}}
{{- $sizes := list (include "weft.size" $asked) -}}
{{- $kinds := list -}}
{{- if and $memory (hasSuffix "%" $asked) -}}
{{- $sizes = list -}}
{{- range include "weft.gpuHosts" . | fromJsonArray -}}
{{- $size := include "weft.share" (dict "share" $asked "bytes" .capacity) -}}
{{- $sizes = append $sizes $size -}}
{{- if ge (include "weft.mib" $size | int64) (include "weft.mib" $memory | int64) }}{{ $kinds = append $kinds .kind }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $isSame := or (not $sizes) (has $memory $sizes) -}}
{{- toJson (dict "kind" "" "kinds" ($kinds | compact | uniq) "asked" ($isSame | ternary $asked "") "memory" $memory) -}}
{{- end -}}

{{/* The hosts that get a node daemon now, as JSON: the `name`, `kind`, `capacity` of memory and `allocatable` resources of each. */}}
{{- define "weft.gpuHosts" -}}
{{- $hosts := include "weft.hosts" . | fromJson -}}
{{- $found := list -}}
{{- range (lookup "v1" "Node" "" "").items -}}
{{- $labels := dig "metadata" "labels" dict . -}}
{{- $capacity := include "weft.bytes" (dig "status" "capacity" "memory" 0 .) | int64 -}}
{{- $repels := include "weft.repels" (dict "taints" (dig "spec" "taints" list .) "tolerations" $.Values.node.tolerations) -}}
{{- if and $capacity (not $repels) (include "weft.isHost" (dict "hosts" $hosts "labels" $labels)) -}}
{{- $kind := get $labels $.Values.node.poolLabel -}}
{{- $found = append $found (dict "name" .metadata.name "kind" $kind "capacity" $capacity "allocatable" (.status.allocatable | default .status.capacity)) -}}
{{- end -}}
{{- end -}}
{{- toJson $found -}}
{{- end -}}

{{/* Not empty if `taints` keep a daemon with these `tolerations` away for good. Those of Kubernetes itself pass. */}}
{{- define "weft.repels" -}}
{{- range $taint := .taints -}}
{{- $passes := or (eq $taint.effect "PreferNoSchedule") (regexMatch "^node[.](cloudprovider[.])?kubernetes[.]io/" $taint.key) -}}
{{- range $.tolerations -}}
{{- $hasValue := or (eq (.operator | default "") "Exists") (eq (.value | default "") ($taint.value | default "")) -}}
{{- $passes = or $passes (and $hasValue (eq (.key | default $taint.key) $taint.key) (eq (.effect | default $taint.effect) $taint.effect)) -}}
{{- end -}}
{{- if not $passes }}true{{ end -}}
{{- end -}}
{{- end -}}
