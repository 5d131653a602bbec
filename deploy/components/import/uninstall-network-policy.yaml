# Only for Helm: lets the Job of uninstall-hook.yaml reach the API server.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: isthmus-refuse-while-routed
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-refuse-while-routed
    app.kubernetes.io/part-of: isthmus
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-weight: "-1" # before the Job
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: isthmus-refuse-while-routed
  policyTypes: [Egress]
  egress:
    - ports:
        - protocol: TCP
