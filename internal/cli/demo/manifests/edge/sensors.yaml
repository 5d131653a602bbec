# edge accepts no connections. Other clusters reach this service through its relays, west and east.
apiVersion: v1
kind: Service
metadata:
  namespace: production
  name: sensors
  annotations:
    isthmus.dev/export: "true"
spec:
  clusterIP: 127.4.1.1
  ports:
    - {name: http, port: 8080}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  namespace: production
  name: sensors-1
  labels:
    kubernetes.io/service-name: sensors
addressType: IPv4
ports:
  - {name: http, port: 8080}
endpoints:
  - {addresses: [127.4.2.11], conditions: {ready: true}}
