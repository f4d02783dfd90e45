{{/* The pod of a hook, before the values' pod templates. Takes the root and the command. */}}
{{- define "loggos.hookPod" -}}
{{- $root := index . 0 }}
{{- $command := index . 1 }}
{{- $name := include "loggos.name" $root }}
{{- $users := include "loggos.userSecrets" $root | fromJson }}
spec:
  restartPolicy: Never
  {{- include "loggos.restrictedPod" $root | nindent 2 }}
  containers:
    - {{- include "loggos.container" $root | nindent 6 }}
      args:
        - kubernetes
        - {{ $command }}
        - --bootstrap={{ include "loggos.bootstrap" $root }}
        - --replicas={{ $root.Values.replicas }}
        - --timeout-seconds={{ int $root.Values.hooks.timeoutSeconds }}
        {{- if $root.Values.secure }}
        - --data-dir=/etc/loggos
        {{- end }}
        {{- if eq $command "apply" }}
        - /etc/loggos/declared.json
        {{- else }}
        - --voters={{ $root.Values.voters }}
        - --may-be-down
        {{- if $root.Values.secure }}
        - --secure
        {{- end }}
      env:
        - {name: CURRENT_SECURE, valueFrom: {configMapKeyRef: {name: {{ $name }}, key: secure, optional: true}}}
        - {name: CURRENT_REPLICAS, valueFrom: {configMapKeyRef: {name: {{ $name }}, key: replicas, optional: true}}}
        - {name: CURRENT_VOTERS, valueFrom: {configMapKeyRef: {name: {{ $name }}, key: voters, optional: true}}}
        {{- end }}
      resources: {{ toJson $root.Values.hooks.resources }}
      volumeMounts:
        - {name: files, mountPath: /etc/loggos, readOnly: true}
  volumes:
    - name: files
      projected:
        sources:
          - configMap: {name: {{ $name }}, optional: true}
          {{- if $root.Values.secure }}
          - secret: {name: {{ include "loggos.clusterSecret" $root | quote }}, items: [{key: secret, path: secret}]}
          {{- end }}
          {{- if eq $command "apply" }}
          {{- range $user, $secret := $users }}
          - secret: {name: {{ quote $secret }}, items: [{key: password, path: users/{{ $user }}}]}
          {{- end }}
          {{- end }}
{{- end }}
