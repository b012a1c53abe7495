{{/* Priority of node daemons: below that of pods without a class, and above what autoscalers take to be expendable. */}}
{{- define "weft.nodePriority" }}-1{{ end -}}

{{/* Not empty if daemons get that priority. Its class is outside of namespaces, as are other objects for `engines.namespaces`. */}}
{{- define "weft.yieldsToEngines" -}}
{{- if and .Values.node.enabled .Values.engines.namespaces (not .Values.node.priorityClassName) }}true{{ end -}}
{{- end -}}

{{/* What the container of a daemon requests, as JSON. Takes the root, and the `memory` of its pool. */}}
{{- define "weft.nodeRequests" -}}
{{- $overhead := include "weft.overhead" . | int64 -}}
{{- $mib := include "weft.mib" .memory | int64 -}}
{{- $requests := dict "cpu" (toString .root.Values.node.cpu) "memory" (printf "%dMi" (add $mib $overhead)) -}}
{{- if .root.Values.node.hugePages -}}
{{- $_ := set (set $requests "memory" (printf "%dMi" $overhead)) "hugepages-2Mi" (printf "%dMi" $mib) -}}
{{- end -}}
{{- toJson $requests -}}
{{- end -}}

{{/* What a pod's spec requests of a `resource`, in thousandths, as the scheduler of Kubernetes 1.34 counts it. */}}
{{- define "weft.podRequest" -}}
{{- $running := 0 -}}
{{- $starting := 0 -}}
{{- range concat (.spec.initContainers | default list) .spec.containers -}}
{{- $request := dig "resources" "requests" $.resource 0 . | include "weft.thousandths" | int64 -}}
{{- if or (has . $.spec.containers) (eq (.restartPolicy | default "") "Always") -}}
{{- $running = add $running $request -}}
{{- else -}}
{{- $starting = max $starting (add $running $request) -}}
{{- end -}}
{{- end -}}
{{- $whole := dig "resources" "requests" .resource 0 .spec | include "weft.thousandths" -}}
{{- add (max $running $starting $whole) (dig "overhead" .resource 0 .spec | include "weft.thousandths") -}}
{{- end -}}

{{/*
The hosts on which a daemon has no room beside these `pods`, as JSON: a sentence for each, with the value that would fit. Takes the
root, and the names of the `pools` to check.
*/}}
{{- define "weft.shortages" -}}
{{- $root := .root -}}
{{- $own := include "weft.selector" (dict "root" $root "component" "node") | fromYaml -}}
{{- $specs := dict -}}
{{- range $pod := .pods -}}
{{- $isOwn := eq $pod.metadata.namespace $root.Release.Namespace -}}
{{- range $label, $value := $own }}{{ $isOwn = and $isOwn (eq (dig "metadata" "labels" $label "" $pod) $value) }}{{ end -}}
{{- $yields := lt (dig "spec" "priority" 0 $pod | int64) (include "weft.nodePriority" $ | int64) -}}
{{- if and $pod.spec.nodeName (not (or $isOwn $yields (has (dig "status" "phase" "" $pod) (list "Succeeded" "Failed")))) -}}
{{- $_ := set $specs $pod.spec.nodeName (append (get $specs $pod.spec.nodeName | default list) $pod.spec) -}}
{{- end -}}
{{- end -}}
{{- $byKind := dict -}}
{{- range include "weft.pools" $root | fromJsonArray }}{{ $_ := set $byKind .kind . }}{{ end -}}
{{- $shortages := list -}}
{{- range $host := include "weft.gpuHosts" $root | fromJsonArray -}}
{{- $pool := get $byKind $host.kind | default (get $byKind "") -}}
{{- $requests := include "weft.nodeRequests" (dict "root" $root "memory" $pool.memory) | fromJson -}}
{{- range $resource, $request := has $pool.name $.pools | ternary $requests dict -}}
{{- /* The daemon's sidecar requests a little, too. */ -}}
{{- $sidecar := get (dict "cpu" "10m" "memory" "16Mi") $resource | default 0 | include "weft.thousandths" -}}
{{- $free := sub (get $host.allocatable $resource | default 0 | include "weft.thousandths") $sidecar -}}
{{- range get $specs $host.name | default list -}}
{{- $free = sub $free (include "weft.podRequest" (dict "spec" . "resource" $resource)) -}}
{{- end -}}
{{- $lacking := sub (include "weft.thousandths" $request) $free -}}
{{- if gt $lacking 0 -}}
{{- $shortages = append $shortages (include "weft.shortage" (dict "host" $host "pool" $pool "resource" $resource "free" $free "lacking" $lacking)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $shortages -}}
{{- end -}}

{{/* The sentence for a `host` of a `pool`, which has so many thousandths of a `resource` `free`, and is `lacking` so many. */}}
{{- define "weft.shortage" -}}
{{- $gib := div (sub (mul (include "weft.mib" .pool.memory) 1048576000) .lacking) 1073741824000 -}}
{{- $value := .host.kind | empty | ternary "node.hostMemory" (printf "node.pools.%s" (replace "." "\\." .host.kind)) -}}
{{- if and (eq .resource "cpu") (gt .free 0) -}}
{{ .host.name }} has only {{ .free }}m of its cores free: --set node.cpu={{ .free }}m
{{- else if and (ne .resource "cpu") (gt $gib 0) -}}
{{ .host.name }} has room for {{ $gib }}GiB of {{ .resource }}, not for {{ .pool.memory }}: --set '{{ $value }}={{ $gib }}GiB'
{{- else -}}
{{ .host.name }} has hardly any {{ .resource }} free: request less for its pods, or leave it out with node.nodeSelector
{{- end -}}
{{- end -}}

{{/* The first of many sentences, each on a line. */}}
{{- define "weft.someLines" -}}
{{- range slice . 0 (min 8 (len .)) }}
  {{ . }}
{{- end }}
{{- if gt (len .) 8 }}
  and {{ sub (len .) 8 }} more
{{- end }}
{{- end -}}
