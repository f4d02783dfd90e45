{{- $name := include "loggos.name" . }}
{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "loggos.labels" (list $ "server") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  policyTypes: [Ingress]
  ingress:
    # The peer ports (2888, 3888) and the registry (2181) are for the servers.
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: {{ $name }}}
    - ports: [{port: 9092}{{ if .Values.external.type }}, {port: 9094}{{ end }}]
    - ports: [{port: 9644}]
      {{- with .Values.networkPolicy.httpFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- with .Values.networkPolicy.registryFrom }}
    - ports: [{port: 2181}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
