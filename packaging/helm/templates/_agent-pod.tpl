{{/* The pod of an agent, before the values' pod templates. */}}
{{- define "loggos.agentPod" -}}
{{- $name := printf "%s-agent" (include "loggos.name" .) }}
spec:
  {{- include "loggos.pod" . | nindent 2 }}
  nodeSelector: {kubernetes.io/os: linux}
  tolerations: {{ toJson .Values.agent.tolerations }}
  # The containers' logs belong to root.
  securityContext:
    runAsUser: 0
    runAsGroup: 0
    seccompProfile: {type: RuntimeDefault}
  containers:
    - {{- include "loggos.container" . | nindent 6 }}
      args:
        - agent
        - --bootstrap={{ include "loggos.bootstrap" . }}
        - --topic={{ .Values.agent.topic }}
        - --state-dir=/data
        - --http-listen=0.0.0.0:9645
        {{- if .Values.secure }}
        - --client-config=/etc/loggos/client.properties
        {{- end }}
        {{- range .Values.agent.paths }}
        - {{ quote . }}
        {{- end }}
      ports:
        - {name: http, containerPort: 9645}
      resources: {{ toJson .Values.agent.resources }}
      volumeMounts:
        - {name: logs, mountPath: /var/log, readOnly: true}
        - {name: state, mountPath: /data}
        {{- if .Values.secure }}
        - {name: login, mountPath: /etc/loggos, readOnly: true}
        {{- end }}
  volumes:
    - {name: logs, hostPath: {path: /var/log}}
    - {name: state, hostPath: {path: /var/lib/{{ $name }}.{{ .Release.Namespace }}, type: DirectoryOrCreate}}
    {{- if .Values.secure }}
    - name: login
      projected:
        sources:
          - secret:
              name: {{ (include "loggos.userSecrets" . | fromJson).agent | quote }}
              items: [{key: client.properties, path: client.properties}]
          - secret: {name: {{ include "loggos.authoritySecret" . | quote }}, items: [{key: ca.crt, path: ca.crt}]}
    {{- end }}
{{- end }}
