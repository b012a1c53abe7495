{{- include "weft.defaults" . -}}
{{- if and .Values.engines.namespaces .Values.injector.enabled (include "weft.injectorsSign" .) }}
{{- $component := dict "root" . "component" "injector" }}
{{- $global := printf "%s.injector" (include "weft.globalName" .) }}
# A role cannot name a field. Without this, an injector could extend its webhook to all objects of the cluster.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $global }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  # With the API's defaults, which Argo CD would take for changes.
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - {apiGroups: [admissionregistration.k8s.io], apiVersions: [v1], resources: [mutatingwebhookconfigurations], operations: [UPDATE], scope: "*"}
  matchConditions:
    - name: injector
      expression: request.userInfo.username == "system:serviceaccount:{{ .Release.Namespace }}:{{ include "weft.fullname" . }}-injector"
  variables:
    - {name: before, expression: "dyn(oldObject.webhooks[0])"}
    - {name: after, expression: "dyn(object.webhooks[0])"}
  validations:
    - message: weft's injector may only change the caBundle of its webhook
      expression: >-
        size(object.webhooks) == 1 && size(variables.after) == size(variables.before) &&
        variables.before.all(field, field == "clientConfig" || variables.after[field] == variables.before[field]) &&
        variables.after.clientConfig.service == variables.before.clientConfig.service
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $global }}
  labels:
    {{- include "weft.labels" $component | nindent 4 }}
spec:
  policyName: {{ $global }}
  validationActions: [Deny]
{{- end }}
