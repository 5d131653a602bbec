# Optional: with kustomize, copy it to your overlay, and remove `replicas` from the Deployment. It needs the metrics server.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: isthmus-tunnel
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-tunnel
    app.kubernetes.io/part-of: isthmus
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: isthmus-tunnel}
  minReplicas: 2
  maxReplicas: 10
  metrics:
    - type: Resource
      resource: # a value, because the request is only what an idle Pod needs
        name: cpu
        target: {type: AverageValue, averageValue: 500m}
  behavior:
    # A terminating Pod resets the connections that are still open after 5 minutes. These are the longest times
    # that Kubernetes allows.
    scaleDown:
      stabilizationWindowSeconds: 3600
      policies:
        - {type: Pods, value: 1, periodSeconds: 1800}
