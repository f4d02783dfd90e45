{{- $name := include "loggos.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "loggos.labels" (list $ "server") | nindent 4 }}
spec:
  clusterIP: None
  # No server is ready before it has found the others, and one that is not ready may still serve clients.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: {{ $name }}}
  ports:
    - {name: kafka, port: 9092}
    - {name: zookeeper, port: 2181}
    - {name: peer, port: 2888}
    - {name: bulk, port: 3888}
    - {name: http, port: 9644}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "loggos.labels" (list $ "server") | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "loggos.labels" (list $ "server") | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel
  # Time for clients to find a restarted broker before the next one is stopped.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  template: {{- include "loggos.podTemplate" (list $ "server" (include "loggos.serverPod" $) .Values.servers) | nindent 4 }}
  # Kubernetes allows no change here, not even a label.
  volumeClaimTemplates:
    {{- range include "loggos.volumes" . | fromJsonArray }}
    - metadata:
        name: {{ .name }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .size }}}
    {{- end }}
