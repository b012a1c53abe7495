{{/*
The hosts that run a node daemon, as JSON: those with all labels of `all`, and, unless it is empty, one of `any`, where `*` is any value.
The default is not in values.yaml, where other labels would be added to it. `null` is no selector at all.
*/}}
{{- define "weft.hosts" -}}
{{- $hosts := dict "all" (.Values.node.nodeSelector | default dict) "any" dict -}}
{{- if eq (toJson .Values.node.nodeSelector) "{}" -}}
{{- /* Of NVIDIA's GPU operator, and of EKS's images for GPUs. */ -}}
{{- $nvidia := dict "nvidia.com/gpu.present" "true" -}}
{{- $running := lookup "apps/v1" "DaemonSet" .Release.Namespace (printf "%s-node" (include "weft.fullname" .)) | default dict -}}
{{- $ranThere := and (deepEqual (dig "spec" "template" "spec" "nodeSelector" dict $running) $nvidia) (dig "status" "desiredNumberScheduled" 0 $running) -}}
{{- /* An upgrade puts no daemons on further hosts, and an affinity of the user's has to hold as well. */ -}}
{{- if or $ranThere (dig "nodeAffinity" "requiredDuringSchedulingIgnoredDuringExecution" "" (.Values.node.affinity | default dict)) -}}
{{- $_ := set $hosts "all" $nvidia -}}
{{- else -}}
{{- $_ := merge $hosts.any $nvidia (dict
      "cloud.google.com/gke-accelerator" "*"
      "eks.amazonaws.com/instance-gpu-manufacturer" "*"
      "karpenter.k8s.aws/instance-gpu-manufacturer" "*"
      "kubernetes.azure.com/accelerator" "*") -}}
{{- end -}}
{{- end -}}
{{- toJson $hosts -}}
{{- end -}}

{{/* Not empty if a host with these `labels` is one of `hosts`. */}}
{{- define "weft.isHost" -}}
{{- $is := empty .hosts.any -}}
{{- range $label, $wanted := .hosts.any -}}
{{- $is = or $is (and (hasKey $.labels $label) (has $wanted (list "*" (get $.labels $label)))) -}}
{{- end -}}
{{- range $label, $wanted := .hosts.all -}}
{{- $is = and $is (hasKey $.labels $label) (eq (get $.labels $label) $wanted) -}}
{{- end -}}
{{- if $is }}true{{ end -}}
{{- end -}}

{{/* Takes the root, and the `kind` of a pool. */}}
{{- define "weft.nodePlacement" -}}
{{- $hosts := include "weft.hosts" .root | fromJson -}}
{{- $placement := set (deepCopy .root.Values.node) "nodeSelector" $hosts.all -}}
{{- $terms := dig "nodeAffinity" "requiredDuringSchedulingIgnoredDuringExecution" "nodeSelectorTerms" list ($placement.affinity | default dict) -}}
{{- range $label, $value := $hosts.any -}}
{{- $with := eq $value "*" | ternary (dict "operator" "Exists") (dict "operator" "In" "values" (list $value)) -}}
{{- $all := list (set $with "key" $label) -}}
{{- /* Karpenter up to 1.13 takes any new host to have a label that it knows, and would keep room for a daemon in pools of CPUs. It plans without hostnames. */ -}}
{{- if hasSuffix "/instance-gpu-manufacturer" $label }}{{ $all = append $all (dict "key" "kubernetes.io/hostname" "operator" "Exists") }}{{ end -}}
{{- $terms = append $terms (dict "matchExpressions" $all) -}}
{{- end -}}
{{- $others := list -}}
{{- range include "weft.pools" .root | fromJsonArray | rest }}{{ $others = append $others .kind }}{{ end -}}
{{- if $others -}}
{{- $inPool := .kind | empty | ternary (dict "operator" "NotIn" "values" $others) (dict "operator" "In" "values" (list .kind)) -}}
{{- $_ := set $inPool "key" $placement.poolLabel -}}
{{- $terms = $terms | default (list dict) -}}
{{- range $terms }}{{ $_ := set . "matchExpressions" (append (.matchExpressions | default list) $inPool) }}{{ end -}}
{{- end -}}
{{- with $terms -}}
{{- $required := dict "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" .) -}}
{{- $placement = merge $placement (dict "affinity" (dict "nodeAffinity" $required)) -}}
{{- end -}}
{{- if include "weft.yieldsToEngines" .root -}}
{{- $_ := set $placement "priorityClassName" (printf "%s.node" (include "weft.globalName" .root)) -}}
{{- end -}}
{{- include "weft.placement" $placement -}}
{{- end -}}

{{/* Affinity of the pods that have the key of the cluster's CA, as JSON: away from the hosts of node daemons, unless the values say where. */}}
{{- define "weft.memberAffinity" -}}
{{- $affinity := .Values.metadata.affinity | default dict -}}
{{- $away := list -}}
{{- $hosts := include "weft.hosts" . | fromJson -}}
{{- range $label, $value := $hosts.all -}}
{{- $without := list (dict "key" $label "operator" "NotIn" "values" (list $value)) -}}
{{- $away = append $away (dict "weight" 100 "preference" (dict "matchExpressions" $without)) -}}
{{- end -}}
{{- $none := list -}}
{{- range $label, $value := $hosts.any -}}
{{- $without := eq $value "*" | ternary (dict "operator" "DoesNotExist") (dict "operator" "NotIn" "values" (list $value)) -}}
{{- $none = append $none (set $without "key" $label) -}}
{{- end -}}
{{- with $none -}}
{{- $away = append $away (dict "weight" 100 "preference" (dict "matchExpressions" .)) -}}
{{- end -}}
{{- if and $away (not (hasKey $affinity "nodeAffinity")) -}}
{{- $affinity = merge (dict "nodeAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" $away)) $affinity -}}
{{- end -}}
{{- toJson $affinity -}}
{{- end -}}

{{/* Where members may run, for pods that run once: not their priority, whose quota may not be there yet, nor away from members. */}}
{{- define "weft.placementOnce" -}}
{{- $affinity := pick (include "weft.memberAffinity" . | fromJson) "nodeAffinity" -}}
{{- with .Values.metadata -}}
{{- include "weft.placement" (dict "nodeSelector" .nodeSelector "tolerations" .tolerations "affinity" $affinity) -}}
{{- end -}}
{{- end -}}

{{- define "weft.placement" -}}
{{- with .priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}
