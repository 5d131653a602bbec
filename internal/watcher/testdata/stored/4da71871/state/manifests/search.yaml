apiVersion: v1
kind: Service
metadata:
  annotations:
    isthmus.dev/clients: '*'
    isthmus.dev/export: 'true'
    isthmus.dev/gateway: set:default
    isthmus.dev/weight: '0'
  name: search
  namespace: shop
spec:
  clusterIP: 10.96.2.20
  ports:
  - name: http
    port: 80
---
addressType: IPv4
apiVersion: discovery.k8s.io/v1
endpoints:
- addresses:
  - 10.2.20.1
  conditions:
    ready: true
  zone: zone-a
- addresses:
  - 10.2.20.2
  conditions:
    ready: true
  zone: zone-b
- addresses:
  - 10.2.20.3
  conditions:
    ready: false
  zone: zone-a
kind: EndpointSlice
metadata:
  labels:
    kubernetes.io/service-name: search
  name: search-1
  namespace: shop
ports:
- name: http
  port: 80
