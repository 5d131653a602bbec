apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: isthmus-watcher
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: isthmus-watcher
  endpoints:
    - port: http # one of the three Services has it
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: isthmus-agent
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-agent
    app.kubernetes.io/part-of: isthmus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: isthmus-agent
  endpoints:
    - port: metrics
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: isthmus-tunnel
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-tunnel
    app.kubernetes.io/part-of: isthmus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: isthmus-tunnel
  endpoints:
    - port: http
      # The Operator sets `service` on each target, so Prometheus renames ours. honorLabels would also override a target's `cluster`.
      metricRelabelings:
        - {action: replace, sourceLabels: [exported_service], regex: (.+), targetLabel: service}
