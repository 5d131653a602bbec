apiVersion: v1
kind: Service
metadata:
  namespace: production
  name: payment-service
  annotations:
    isthmus.dev/export: "true"
spec:
  clusterIP: 127.3.1.2
  ports:
    - {name: http, port: 8080}
---
# Change "ready" of an endpoint, save, and ask again in another cluster.
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  namespace: production
  name: payment-service-1
  labels:
    kubernetes.io/service-name: payment-service
addressType: IPv4
ports:
  - {name: http, port: 8080}
endpoints:
  - {addresses: [127.3.2.21], zone: us-east1-b, nodeName: east-node-1, conditions: {ready: true}}
  - {addresses: [127.3.2.22], zone: us-east1-b, nodeName: east-node-1, conditions: {ready: true}}
  - {addresses: [127.3.2.23], zone: us-east1-b, nodeName: east-node-1, conditions: {ready: true}}
