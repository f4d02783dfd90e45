# For clusters that run the Prometheus operator.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: loggos
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: loggos}
  podMetricsEndpoints:
    - port: http
