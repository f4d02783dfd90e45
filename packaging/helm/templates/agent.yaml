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
{{- with .Values.agent.config }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "loggos.labels" (list $ "agent") | nindent 4 }}
data:
  agent.toml: {{ toJson . }}
{{- end }}
{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  # The job is named after it, and the alerts know the agents' job by this ending.
  name: {{ $name }}
  {{- $labels := include "loggos.labels" (list $ "agent") | fromYaml }}
  labels: {{- mergeOverwrite $labels (.Values.monitoring.labels | default dict) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  podMetricsEndpoints:
    - port: http
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: instance}
{{- end }}
{{- end }}
