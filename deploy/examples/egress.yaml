# Lets the Pods of a namespace that denies egress by default use remote services. Add it to your rule for the cluster DNS.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: allow-isthmus, namespace: demo}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    # No ports: most network plugins see the tunnel's port between 20000 and 59999, and EKS sees the service's.
    # No Pod selector: EKS compares it with the selectors of Services, which many virtual IPs lack.
    - to:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: isthmus}}
