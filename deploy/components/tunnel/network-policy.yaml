apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: isthmus-tunnel
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-tunnel
    app.kubernetes.io/part-of: isthmus
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: isthmus-tunnel
  policyTypes: [Ingress, Egress]
  ingress:
    # Remote tunnels, through any load balancer. Mutual TLS authenticates them.
    - ports:
        - protocol: TCP
          port: 7947
    # Local Pods, whose connections get this cluster's identity. This excludes hostNetwork Pods and masqueraded
    # traffic: for those, allow the node addresses in your own policy, or with the chart's tunnel.nodeCIDRs.
    # Hosts that are no nodes also need tunnel.nodeCIDRs in watcher.yaml.
    # There is no port range, because Cilium before 1.16 reads only its first port.
    - from:
        - namespaceSelector: {}
    # The rule above already lets Pods read metrics. The chart puts networkPolicy.metricsFrom here, for
    # example for addresses outside the cluster.
    - from:
        - namespaceSelector:
            matchLabels:
              isthmus.dev/metrics: "true"
      ports:
        - protocol: TCP
          port: 8080
  egress:
    # Exported Services on any port, remote tunnels and gateways, watchers and DNS.
    - ports:
        - protocol: TCP
        - protocol: UDP
