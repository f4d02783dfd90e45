{{/* The pod of an agent, before the values' pod templates. */}}
{{- define "loggos.agentPod" -}}
{{- $name := printf "%s-agent" (include "loggos.name" .) }}
{{- $config := .Values.agent.config | default "" }}
{{- if $config }}
metadata:
  # An agent reads its file only at a start or a SIGHUP, so a change must replace the pod.
  annotations: {checksum/config: {{ sha256sum $config | quote }}}
{{- end }}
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
        {{- if $config }}
        - --config=/etc/loggos-agent/agent.toml
        {{- end }}
        {{- /* As a further input, the paths would ship the files that the config's inputs exclude. */}}
        {{- if not (or (regexMatch `(?m)^\s*\[\[\s*files\s*\]\]` $config) (include "loggos.agentKeys" . | splitList " " | has "files")) }}
        {{- range .Values.agent.paths }}
        - {{ quote . }}
        {{- end }}
        {{- end }}
      env:
        - {name: LOGGOS_AGENT_HOST, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
      ports:
        - {name: http, containerPort: 9645}
      resources: {{ toJson .Values.agent.resources }}
      volumeMounts:
        - {name: logs, mountPath: /var/log, readOnly: true}
        - {name: state, mountPath: /data}
        {{- if $config }}
        - {name: config, mountPath: /etc/loggos-agent, readOnly: true}
        {{- end }}
        {{- if .Values.secure }}
        - {name: login, mountPath: /etc/loggos, readOnly: true}
        {{- end }}
  volumes:
    - {name: logs, hostPath: {path: /var/log}}
    - {name: state, hostPath: {path: /var/lib/{{ $name }}.{{ .Release.Namespace }}, type: DirectoryOrCreate}}
    {{- if $config }}
    - {name: config, projected: {sources: [{configMap: {name: {{ $name }}}}]}}
    {{- end }}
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

{{/* The keys that agent.config sets before its first table, separated by spaces. */}}
{{- define "loggos.agentKeys" -}}
{{- $top := regexSplit `(?m)^\s*\[` (.Values.agent.config | default "") 2 | first | default "" }}
{{- range regexFindAll `(?m)^\s*[a-z-]+\s*=` $top -1 }}{{ trimSuffix "=" . | trim }} {{ end }}
{{- end }}
