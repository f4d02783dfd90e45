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
  labels: {{- include "loggos.labels" (list $ "server") | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  secure: {{ quote .Values.secure }}
  replicas: {{ quote .Values.replicas }}
  voters: {{ quote .Values.voters }}
  declared.json: {{ dict "secure" .Values.secure "topics" .Values.topics "users" $passwords "acls" $acls | toJson | quote }}
{{- $drainEvents := "pre-upgrade,pre-rollback" }}
{{- /* An installation may take over the pods of an open cluster, which would not start with --secure. */}}
{{- if and .Release.IsInstall .Values.secure }}
{{- with lookup "v1" "Pod" .Release.Namespace (printf "%s-0" $name) }}
{{- if not .metadata.deletionTimestamp }}{{ $drainEvents = printf "pre-install,%s" $drainEvents }}{{ end }}
{{- end }}
{{- end }}
{{- range $command, $events := dict "drain" $drainEvents "apply" "post-install,post-upgrade,post-rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $command }}
  labels: {{- include "loggos.labels" (list $ "hook") | nindent 4 }}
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
        onExitCodes: {containerName: loggos, operator: In, values: [2]}
  {{- $pod := include "loggos.hookPod" (list $ $command) }}
  template: {{- include "loggos.podTemplate" (list $ "hook" $pod $.Values.hooks) | nindent 4 }}
{{- end }}
