{{- $name := include "loggos.name" . }}
{{- $users := include "loggos.userSecrets" . | fromJson }}
{{- $passwords := dict }}
{{- range keys $users }}{{ $_ := set $passwords . (printf "/etc/loggos/users/%s" .) }}{{ end }}
{{- $acls := .Values.acls }}
{{- if .Values.agent.enabled }}
{{- $acls = append $acls (dict "user" "agent" "operations" (list "write" "create") "resource" "topic" "name" .Values.agent.topic) }}
{{- end }}
{{- if .Values.monitoring.podMonitor }}
{{- $acls = append $acls (dict "user" "metrics" "operations" (list "describe") "resource" "cluster") }}
{{- end -}}
# The hook `drain` runs before this changes, and so reads the previous size. Like the volumes, it outlives the release.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  annotations: {helm.sh/resource-policy: keep}
data:
  secure: {{ quote .Values.secure }}
  replicas: {{ quote .Values.replicas }}
  voters: {{ quote .Values.voters }}
  declared.json: {{ dict "secure" .Values.secure "topics" .Values.topics "users" $passwords "acls" $acls | toJson | quote }}
{{- range $command, $events := dict "drain" "pre-upgrade,pre-rollback" "apply" "post-install,post-upgrade,post-rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $command }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 3
  ttlSecondsAfterFinished: 86400
  # Exit code 2 is a refusal.
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: {operator: In, values: [2]}
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ $name }}-hook}
    spec:
      restartPolicy: Never
      {{- include "loggos.restrictedPod" $ | nindent 6 }}
      containers:
        - name: {{ $command }}
          {{- include "loggos.container" $ | nindent 10 }}
          args:
            - kubernetes
            - {{ $command }}
            - --bootstrap={{ include "loggos.bootstrap" $ }}
            - --replicas={{ $.Values.replicas }}
            - --timeout-seconds={{ int $.Values.hooks.timeoutSeconds }}
            {{- if $.Values.secure }}
            - --data-dir=/etc/loggos
            {{- end }}
            {{- if eq $command "apply" }}
            - /etc/loggos/declared.json
            {{- else }}
            - --voters={{ $.Values.voters }}
            - --may-be-down
            {{- if $.Values.secure }}
            - --secure
            {{- end }}
          env:
            - {name: CURRENT_SECURE, valueFrom: {configMapKeyRef: {name: {{ $name }}, key: secure, optional: true}}}
            - {name: CURRENT_REPLICAS, valueFrom: {configMapKeyRef: {name: {{ $name }}, key: replicas, optional: true}}}
            - {name: CURRENT_VOTERS, valueFrom: {configMapKeyRef: {name: {{ $name }}, key: voters, optional: true}}}
            {{- end }}
          resources: {{ toJson $.Values.hooks.resources }}
          volumeMounts:
            - {name: files, mountPath: /etc/loggos, readOnly: true}
      volumes:
        - name: files
          projected:
            sources:
              - configMap: {name: {{ $name }}, optional: true}
              {{- if $.Values.secure }}
              - secret: {name: {{ include "loggos.clusterSecret" $ | quote }}, items: [{key: secret, path: secret}]}
              {{- end }}
              {{- if eq $command "apply" }}
              {{- range $user, $secret := $users }}
              - secret: {name: {{ quote $secret }}, items: [{key: password, path: users/{{ $user }}}]}
              {{- end }}
              {{- end }}
{{- end }}
