# Sends 10% of a Gateway's requests for the exported Service orders to the cluster east: see docs/failover.md.
apiVersion: v1
kind: Service
metadata:
  name: orders-west
  namespace: shop
  annotations: {isthmus.dev/import: west.orders}
spec:
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Service
metadata:
  name: orders-east
  namespace: shop
  annotations: {isthmus.dev/import: east.orders}
spec:
  ports: [{name: http, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: orders
  namespace: shop
spec:
  parentRefs: [{name: edge, namespace: traefik}] # your Gateway
  rules:
    - backendRefs:
        - {name: orders-west, port: 80, weight: 90}
        - {name: orders-east, port: 80, weight: 10}
