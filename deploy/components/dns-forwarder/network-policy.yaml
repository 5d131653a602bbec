apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: isthmus-dns-forwarder
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-dns-forwarder
    app.kubernetes.io/part-of: isthmus
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: isthmus-dns-forwarder
  policyTypes: [Egress]
  egress:
    # The API server, at any address and port.
    - ports:
        - protocol: TCP
