apiVersion: v1
kind: Service
metadata:
  namespace: production
  name: user-service
  annotations:
    isthmus.dev/export: "true"
spec:
  clusterIP: 127.1.1.1
  ports:
    - {name: http, port: 8080}
---
# Change "ready" of an endpoint, save, and ask again in another cluster.
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  namespace: production
  name: user-service-1
  labels:
    kubernetes.io/service-name: user-service
addressType: IPv4
ports:
  - {name: http, port: 8080}
endpoints:
  - {addresses: [127.1.2.11], zone: us-west1-a, nodeName: west-node-1, conditions: {ready: true}}
  - {addresses: [127.1.2.12], zone: us-west1-a, nodeName: west-node-1, conditions: {ready: true}}
  - {addresses: [127.1.2.13], zone: us-west1-a, nodeName: west-node-1, conditions: {ready: true}}
