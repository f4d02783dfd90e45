{{/* Also the only selector label: a selector can't change, and this one is that of the manifest before the chart. */}}
{{- define "loggos.name" -}}
{{ .Release.Name }}{{ if not (contains "loggos" .Release.Name) }}-loggos{{ end }}
{{- end }}

{{- define "loggos.clusterSecret" -}}
{{ .Values.existingSecret | default (printf "%s-secret" (include "loggos.name" .)) }}
{{- end }}

{{- define "loggos.authoritySecret" -}}
{{ .Values.tls.secret | default (printf "%s-ca" (include "loggos.name" .)) }}
{{- end }}

{{- define "loggos.bootstrap" -}}
{{ include "loggos.name" . }}.{{ .Release.Namespace }}.svc:9092
{{- end }}

{{/* The Secret of each user, including the chart's own, as JSON. */}}
{{- define "loggos.userSecrets" -}}
{{- $users := keys .Values.users }}
{{- if and .Values.secure .Values.agent.enabled }}{{ $users = append $users "agent" }}{{ end }}
{{- if and .Values.secure .Values.monitoring.podMonitor }}{{ $users = append $users "metrics" }}{{ end }}
{{- $secrets := dict }}
{{- range $users }}
{{- $_ := dig . "existingSecret" "" $.Values.users | default (printf "%s-user-%s" (include "loggos.name" $) .) | set $secrets . }}
{{- end }}
{{- toJson $secrets }}
{{- end }}
