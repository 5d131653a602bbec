# Headless: inside the cluster its Pods are its addresses; other clusters get
# west's gateway.
apiVersion: v1
kind: Service
metadata:
  namespace: production
  name: orders
  annotations:
    isthmus.dev/export: "true"
spec:
  clusterIP: None
  ports:
    - {name: http, port: 8080}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  namespace: production
  name: orders-1
  labels:
    kubernetes.io/service-name: orders
addressType: IPv4
ports:
  - {name: http, port: 8080}
endpoints:
  - {addresses: [127.1.2.41], hostname: orders-0, zone: us-west1-a, nodeName: west-node-1, conditions: {ready: true}}
  - {addresses: [127.1.2.42], hostname: orders-1, zone: us-west1-a, nodeName: west-node-1, conditions: {ready: true}}
