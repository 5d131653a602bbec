# A route whose backend is the service in all clusters. It needs `mcs: true`, and the namespace must exist here.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: demo}
spec:
  parentRefs: [{name: edge, namespace: traefik}]
  hostnames: [web.example.com]
  rules:
    - backendRefs: [{name: vip-web-demo-5f54897dda, port: 80}]
