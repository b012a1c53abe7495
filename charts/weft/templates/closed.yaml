{{- include "weft.defaults" . -}}
{{- with include "weft.closedNamespaces" . | fromJsonArray }}
{{- $name := printf "%s.closed" (include "weft.globalName" $) }}
{{- $labels := include "weft.labels" (dict "root" $ "component" "engines") }}
{{- $claim := printf "%s-socket" (include "weft.fullname" $) }}
# These namespaces were taken off `engines.namespaces`. Their claims of the socket outlive that, so new pods may not mount them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: In, values: {{ toJson . }}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}
  validations:
    - expression: >-
        !has(object.spec.volumes) ||
        !object.spec.volumes.exists(one, has(one.persistentVolumeClaim) && one.persistentVolumeClaim.claimName == '{{ $claim }}')
      message: this namespace may no longer use weft's cache. Remove the claim {{ $claim }} from the pod, or add the namespace to engines.namespaces of weft's chart
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
