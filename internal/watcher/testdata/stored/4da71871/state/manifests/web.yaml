apiVersion: v1
kind: Service
metadata:
  annotations:
    isthmus.dev/aliases: www.shop.example
    isthmus.dev/balance: request
    isthmus.dev/clients: '*'
    isthmus.dev/export: 'true'
    isthmus.dev/max-requests: '100'
    isthmus.dev/weight: '3'
  name: web
  namespace: shop
spec:
  clusterIP: 10.96.2.10
  ports:
  - name: http
    port: 80
---
addressType: IPv4
apiVersion: discovery.k8s.io/v1
endpoints:
- addresses:
  - 10.2.10.1
  conditions:
    ready: true
  zone: zone-a
- addresses:
  - 10.2.10.2
  conditions:
    ready: true
  zone: zone-b
- addresses:
  - 10.2.10.3
  conditions:
    ready: false
  zone: zone-a
kind: EndpointSlice
metadata:
  labels:
    kubernetes.io/service-name: web
  name: web-1
  namespace: shop
ports:
- name: http
  port: 80
