{{/*
Not empty if injectors make their own certificates, for which they may change their webhook. A Helm that cannot query the
cluster does not find the certificate of the last rendering, and would replace it.
*/}}
{{- define "weft.injectorsSign" -}}
{{- if and (ne .Values.tls.mode "certManager") (not (lookup "v1" "Namespace" "" "kube-system")) }}true{{ end -}}
{{- end -}}
