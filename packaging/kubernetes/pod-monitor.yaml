# Generated from packaging/helm by packaging/kubernetes/generate. See docs/guides/kubernetes.md.
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: loggos
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: loggos
    app.kubernetes.io/name: loggos
    app.kubernetes.io/part-of: loggos
    app.kubernetes.io/version: 0.10.0
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: loggos}
  podMetricsEndpoints:
    - port: http
