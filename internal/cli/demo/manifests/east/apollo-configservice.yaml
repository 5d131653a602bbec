apiVersion: v1
kind: Service
metadata:
  namespace: apollo
  name: apollo-configservice
  annotations:
    isthmus.dev/export: "true"
spec:
  clusterIP: 127.3.1.3
  ports:
    - {name: http, port: 8080}
---
# Change "ready" of an endpoint, save, and ask again in another cluster.
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  namespace: apollo
  name: apollo-configservice-1
  labels:
    kubernetes.io/service-name: apollo-configservice
addressType: IPv4
ports:
  - {name: http, port: 8080}
endpoints:
  - {addresses: [127.3.2.31], zone: us-east1-b, nodeName: east-node-1, conditions: {ready: true}}
