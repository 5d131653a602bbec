# GKE allows the system priority classes only in namespaces with such a quota. It has no effect elsewhere.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: isthmus-critical-pods
  namespace: isthmus
  labels:
    app.kubernetes.io/part-of: isthmus
spec:
  # No limits: with any, the API server would reject Pods until the quota has a status.
  scopeSelector:
    matchExpressions:
      - scopeName: PriorityClass
        operator: In
        values: [system-node-critical, system-cluster-critical]
