{{- /* What the schema can't express. */}}
{{- $name := include "loggos.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) }}
{{- fail (printf "%s can't name a StatefulSet: begin with a letter, and use no dot and at most 52 characters" $name) }}
{{- end }}
{{- /* An installation drains no broker. */}}
{{- if and .Release.IsInstall (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) }}
{{- if lookup "v1" "Pod" .Release.Namespace (printf "%s-%v" $name .Values.replicas) }}
{{- fail "more pods run than replicas: install with their number, and lower it in an upgrade" }}
{{- end }}
{{- with (lookup "v1" "ConfigMap" .Release.Namespace $name).data }}
{{- if or (gt (int .replicas) (int $.Values.replicas)) (ne (int .voters) (int $.Values.voters)) (ne .secure (toString $.Values.secure)) }}
{{- fail (printf "the volumes belong to a cluster with replicas=%s,voters=%s,secure=%s: install with these" .replicas .voters .secure) }}
{{- end }}
{{- end }}
{{- end }}
{{- /* A server that starts without a log volume gives its replicas up. */}}
{{- $dropped := printf "logs%d-%s-0" (int (.Values.storage.logVolumes | default 1)) $name }}
{{- with lookup "v1" "PersistentVolumeClaim" .Release.Namespace $dropped }}
{{- if not .metadata.deletionTimestamp }}
{{- fail (printf "storage.logVolumes leaves out the claim %s: raise it, or move the replicas off those volumes and delete their claims" $dropped) }}
{{- end }}
{{- end }}
{{- with .Values }}
{{- if and .storage.journalClassName (not .storage.journalSize) }}
{{- fail "storage.journalClassName needs storage.journalSize" }}
{{- end }}
{{- if and (gt (int .spread.minNodes) 1) (ne .spread.nodes "DoNotSchedule") }}
{{- fail "spread.minNodes needs spread.nodes=DoNotSchedule" }}
{{- end }}
{{- if lt (int .replicas) (int .voters) }}
{{- fail (printf "replicas can't be below %v: the first pods hold the coordinator's votes (see voters)" .voters) }}
{{- end }}
{{- if and (not .secure) (or .users .acls .tls.secret .tls.externalSecret) }}
{{- fail "users, acls and tls need secure=true" }}
{{- end }}
{{- range $topic, $spec := .topics }}
{{- if gt (int $spec.replicationFactor) (int $.Values.replicas) }}
{{- fail (printf "topics.%s.replicationFactor is above replicas" $topic) }}
{{- end }}
{{- end }}
{{- range keys (pick .config "listeners" "advertised.listeners" "listener.security.protocol.map" "authorizer.class.name") }}
{{- fail (printf "config: %s follows from external and secure" .) }}
{{- end }}
{{- end }}
{{- /* The chart's flags would silently replace these keys. */}}
{{- range include "loggos.agentKeys" . | splitList " " }}
{{- if eq . "topic" }}
{{- fail "agent.config: set the default topic in agent.topic" }}
{{- end }}
{{- if has . (list "bootstrap" "client-config" "state-dir" "http-listen" "host") }}
{{- fail (printf "agent.config: remove %s, which the chart sets" .) }}
{{- end }}
{{- end }}
{{- with .Values.external }}
{{- if and .type (not $.Values.secure) (not .allowPlaintext) }}
{{- fail "whoever reaches an external port could do anything: set secure=true, or external.allowPlaintext=true" }}
{{- end }}
{{- if and (eq .type "LoadBalancer") (not .domain) (not .hosts) }}
{{- fail "LoadBalancer needs external.domain or external.hosts" }}
{{- end }}
{{- if and .loadBalancerSourceRanges (ne .type "LoadBalancer") }}
{{- fail "external.loadBalancerSourceRanges needs external.type=LoadBalancer" }}
{{- end }}
{{- if and .domain .hosts }}
{{- fail "set only one of external.domain and external.hosts" }}
{{- end }}
{{- if and .hosts (lt (len .hosts) (int $.Values.replicas)) }}
{{- fail "external.hosts needs an entry for each of the replicas" }}
{{- end }}
{{- if and $.Values.tls.externalSecret (not .type) }}
{{- fail "tls.externalSecret needs external.type" }}
{{- end }}
{{- end }}
