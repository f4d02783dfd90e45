{{- $name := include "loggos.name" . }}
{{- $external := .Values.external }}
{{- if $external.type }}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $name . }}
{{- $annotations := deepCopy $external.annotations }}
{{- with $external.domain }}
{{- $_ := set $annotations "external-dns.alpha.kubernetes.io/hostname" (printf "%s.%s" $pod .) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-ext
  labels: {{- include "loggos.labels" (list $ "server") | nindent 4 }}
  annotations: {{ toJson $annotations }}
spec:
  type: {{ $external.type }}
  # A broker that is catching up still leads partitions.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $pod }}}
  {{- with $external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  ports:
    - name: kafka
      port: 9094
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort . }}
      {{- end }}
{{- end }}
{{- end }}
