{{- /*
Each is created once, by a hook, and is no part of the release. So no upgrade, rollback or uninstall changes it, and a
rotated value stays.
*/}}
{{- define "loggos.secret" }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/resource-policy: keep
{{- end }}

{{- $namespace := .Release.Namespace }}
{{- $secret := include "loggos.clusterSecret" . }}
{{- if and .Values.secure (not .Values.existingSecret) (not (lookup "v1" "Secret" $namespace $secret)) }}
{{- if lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0" (include "loggos.name" .)) }}
{{- fail (printf "the volumes have a cluster secret already: put `loggos secret show` into the Secret %s (docs/guides/kubernetes.md)" $secret) }}
{{- end }}
{{- include "loggos.secret" $secret }}
stringData:
  secret: loggos-random-1:{{ randBytes 32 }}
{{- end }}

{{- range $user, $secret := include "loggos.userSecrets" . | fromJson }}
{{- if not (or (dig $user "existingSecret" "" $.Values.users) (lookup "v1" "Secret" $namespace $secret)) }}
{{- $password := randAlphaNum 32 }}
{{- include "loggos.secret" $secret }}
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
