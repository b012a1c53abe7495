{{/*
Adds the defaults of values that an earlier release lacks: `helm upgrade --reuse-values` renders this chart with that release's
defaults. Every template begins with this, since Helm promises no order among them.
*/}}
{{- define "weft.defaults" -}}
{{- include "weft.addMissing" (dict "values" .Values "defaults" (.Files.Get "files/added-values.json" | fromJson)) -}}
{{- end -}}

{{/* `merge` would also replace false, 0 and empty lists. */}}
{{- define "weft.addMissing" -}}
{{- range $key, $default := .defaults -}}
{{- $given := index $.values $key -}}
{{- if kindIs "invalid" $given -}}
{{- $_ := set $.values $key $default -}}
{{- else if kindIs "map" $default -}}
{{- include "weft.addMissing" (dict "values" $given "defaults" $default) -}}
{{- end -}}
{{- end -}}
{{- end -}}
