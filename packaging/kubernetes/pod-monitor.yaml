# Generated from packaging/helm by packaging/kubernetes/generate. See docs/guides/kubernetes.md.
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: loggos
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: loggos}
  podMetricsEndpoints:
    - port: http
