{{- /*
Each is created once, by a hook, and is no part of the release. So no upgrade, rollback or uninstall changes it, and a
rotated value stays. Takes the root and the name.
*/}}
{{- define "loggos.secret" }}
---
# `helm template` and Argo CD can't see that this Secret exists, and would replace it: set generateSecrets=false there.
apiVersion: v1
kind: Secret
metadata:
  name: {{ index . 1 }}
  labels: {{- include "loggos.lastingLabels" (list (index . 0) "server") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/resource-policy: keep
{{- end }}

{{- /* The value is absent after `helm upgrade --reuse-values` from a chart without it. */}}
{{- if ne (toString .Values.generateSecrets) "false" }}
{{- $namespace := .Release.Namespace }}
{{- $secret := include "loggos.clusterSecret" . }}
{{- if and .Values.secure (not .Values.existingSecret) (not (lookup "v1" "Secret" $namespace $secret)) }}
{{- if lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0" (include "loggos.name" .)) }}
{{- fail (printf "the volumes have a cluster secret already: put `loggos secret show` into the Secret %s (docs/guides/kubernetes.md)" $secret) }}
{{- end }}
{{- include "loggos.secret" (list $ $secret) }}
stringData:
  secret: loggos-random-1:{{ randBytes 32 }}
{{- end }}

{{- range $user, $secret := include "loggos.userSecrets" . | fromJson }}
{{- if not (or (dig $user "existingSecret" "" $.Values.users) (lookup "v1" "Secret" $namespace $secret)) }}
{{- $password := randAlphaNum 32 }}
{{- include "loggos.secret" (list $ $secret) }}
stringData:
  username: {{ quote $user }}
  password: {{ quote $password }}
  client.properties: |
    bootstrap.servers={{ include "loggos.bootstrap" $ }}
    security.protocol=SASL_SSL
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/loggos/ca.crt
    sasl.mechanism=SCRAM-SHA-512
    sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="{{ $user }}" password="{{ $password }}";
{{- end }}
{{- end }}
{{- end }}
