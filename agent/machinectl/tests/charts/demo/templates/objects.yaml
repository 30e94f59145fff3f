{{- if .Values.refuse }}{{ fail (print "refused " (b64enc .Values.token)) }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data:
  host: {{ .Values.host }}
  token: {{ b64enc .Values.token }}
  minor: {{ quote .Capabilities.KubeVersion.Minor }}
  budgets: {{ .Capabilities.APIVersions.Has "policy/v1/PodDisruptionBudget" | quote }}
  script: echo ${BIN_PATH}
---
apiVersion: v1
kind: Secret
metadata:
  name: login
  annotations: {helm.sh/resource-policy: keep}
data:
  password: {{ randAlphaNum 20 | b64enc }}
{{- $ca := genCA "Demo CA" 1095 }}
{{- if .Values.storeCA }}
---
apiVersion: v1
kind: Secret
metadata: {name: ca}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  ca.key: {{ b64enc $ca.Key }}
{{- end }}
{{- range .Values.certificates }}
{{- $name := printf "*.%s.example" . }}
{{- $certificate := genSignedCert $name nil (list $name) 365 $ca }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
