apiVersion: v1
kind: Service
metadata:
  annotations:
    isthmus.dev/clients: '*'
    isthmus.dev/close-after: 5s
    isthmus.dev/export: 'true'
    isthmus.dev/failover-delay: 1m
    isthmus.dev/priority: '1'
  name: orders
  namespace: shop
spec:
  clusterIP: 10.96.2.14
  ports:
  - name: http
    port: 80
---
addressType: IPv4
apiVersion: discovery.k8s.io/v1
endpoints:
- addresses:
  - 10.2.14.1
  conditions:
    ready: true
  zone: zone-a
- addresses:
  - 10.2.14.2
  conditions:
    ready: true
  zone: zone-b
- addresses:
  - 10.2.14.3
  conditions:
    ready: false
  zone: zone-a
kind: EndpointSlice
metadata:
  labels:
    kubernetes.io/service-name: orders
  name: orders-1
  namespace: shop
ports:
- name: http
  port: 80
