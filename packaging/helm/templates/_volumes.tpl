{{/* A server's persistent volumes, as JSON. Each is mounted at /NAME. */}}
{{- define "loggos.volumes" -}}
{{- $storage := .Values.storage }}
{{- $volumes := list }}
{{- range until (int ($storage.logVolumes | default 1)) }}
{{- $name := eq . 0 | ternary "data" (printf "logs%d" .) }}
{{- $volumes = append $volumes (dict "name" $name "size" $storage.size "className" $storage.className "hasLogs" true) }}
{{- end }}
{{- with $storage.journalSize }}
{{- $volumes = append $volumes (dict "name" "journal" "size" . "className" ($storage.journalClassName | default $storage.className)) }}
{{- end }}
{{- toJson $volumes }}
{{- end }}
