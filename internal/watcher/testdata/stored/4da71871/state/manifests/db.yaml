apiVersion: v1
kind: Service
metadata:
  annotations:
    isthmus.dev/clients: north, west/shop
    isthmus.dev/export: 'true'
  name: db
  namespace: shop
spec:
  clusterIP: None
  ports:
  - name: sql
    port: 5432
---
addressType: IPv4
apiVersion: discovery.k8s.io/v1
endpoints:
- addresses:
  - 10.2.11.1
  conditions:
    ready: true
  hostname: db-0
  zone: zone-a
- addresses:
  - 10.2.11.2
  conditions:
    ready: true
  hostname: db-1
  zone: zone-b
- addresses:
  - 10.2.11.3
  conditions:
    ready: false
  hostname: db-2
  zone: zone-a
kind: EndpointSlice
metadata:
  labels:
    kubernetes.io/service-name: db
  name: db-1
  namespace: shop
ports:
- name: sql
  port: 5432
