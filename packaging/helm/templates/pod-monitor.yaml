{{- $name := include "loggos.name" . }}
{{- if .Values.monitoring.podMonitor -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  {{- $labels := include "loggos.labels" (list $ "server") | fromYaml }}
  labels: {{- mergeOverwrite $labels (.Values.monitoring.labels | default dict) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  podMetricsEndpoints:
    - port: http
      {{- if .Values.secure }}
      {{- $secret := (include "loggos.userSecrets" . | fromJson).metrics | quote }}
      scheme: https
      basicAuth:
        username: {name: {{ $secret }}, key: username}
        password: {name: {{ $secret }}, key: password}
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ include "loggos.authoritySecret" . | quote }}, key: ca.crt}
      {{- end }}
{{- end }}
