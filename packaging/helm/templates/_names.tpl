{{/* Also the only selector label: a selector can't change, and this one is that of the manifest before the chart. */}}
{{- define "loggos.name" -}}
{{ .Release.Name }}{{ if not (contains "loggos" .Release.Name) }}-loggos{{ end }}
{{- end }}

{{/*
Kubernetes's recommended labels. Each of these takes the root and a component: server, hook or agent.
The name differs by component, or the servers' Service and disruption budget would select the other pods too.
*/}}
{{- define "loggos.lastingLabels" -}}
{{- $root := index . 0 }}
{{- $component := index . 1 -}}
app.kubernetes.io/name: {{ include "loggos.name" $root }}{{ if ne $component "server" }}-{{ $component }}{{ end }}
app.kubernetes.io/instance: {{ quote $root.Release.Name }}
app.kubernetes.io/component: {{ $component }}
app.kubernetes.io/part-of: loggos
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end }}

{{/* Without the chart's version, which alone must restart no pod. */}}
{{- define "loggos.podLabels" -}}
{{- $root := index . 0 }}
{{- $tag := $root.Values.image.tag | default $root.Chart.AppVersion | splitList "@" | first -}}
{{ include "loggos.lastingLabels" . }}
app.kubernetes.io/version: {{ include "loggos.labelValue" $tag }}
{{- end }}

{{- define "loggos.labels" -}}
{{- $chart := (index . 0).Chart -}}
{{ include "loggos.podLabels" . }}
helm.sh/chart: {{ printf "%s-%s" $chart.Name $chart.Version | include "loggos.labelValue" }}
{{- end }}

{{- define "loggos.labelValue" -}}
{{ regexReplaceAll "[^A-Za-z0-9._-]" . "_" | trunc 63 | trimAll "._-" | quote }}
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
