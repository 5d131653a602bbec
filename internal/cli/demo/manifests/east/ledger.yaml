# Remote clusters reach it through the tunnel. Only the service account shop/api in west is allowed.
apiVersion: v1
kind: Service
metadata:
  namespace: production
  name: ledger
  annotations:
    isthmus.dev/export: "true"
    isthmus.dev/balance: request
    isthmus.dev/clients: west/shop/api
spec:
  clusterIP: 127.3.1.4
  ports:
    - {name: http, port: 8080}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  namespace: production
  name: ledger-1
  labels:
    kubernetes.io/service-name: ledger
addressType: IPv4
ports:
  - {name: http, port: 8080}
endpoints:
  - {addresses: [127.3.2.51], zone: us-east1-b, nodeName: east-node-1, conditions: {ready: true}}
