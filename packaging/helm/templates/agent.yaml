{{- $name := printf "%s-agent" (include "loggos.name" .) }}
{{- if .Values.agent.enabled -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  labels: {{- include "loggos.labels" (list $ "agent") | nindent 4 }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  template: {{- include "loggos.podTemplate" (list $ "agent" (include "loggos.agentPod" $) .Values.agent) | nindent 4 }}
{{- end }}
