apiVersion: v1
kind: Service
metadata:
  annotations:
    isthmus.dev/export: 'true'
  name: cart
  namespace: shop
spec:
  clusterIP: 10.96.2.13
  ports:
  - name: http
    port: 5012
---
addressType: IPv4
apiVersion: discovery.k8s.io/v1
endpoints:
- addresses:
  - 10.2.13.1
  conditions:
    ready: true
  zone: zone-a
- addresses:
  - 10.2.13.2
  conditions:
    ready: true
  zone: zone-b
- addresses:
  - 10.2.13.3
  conditions:
    ready: false
  zone: zone-a
kind: EndpointSlice
metadata:
  labels:
    kubernetes.io/service-name: cart
  name: cart-1
  namespace: shop
ports:
- name: http
  port: 5012
