apiVersion: v1
kind: Service
metadata:
  annotations:
    isthmus.dev/clients: west/shop/api, west/billing
    isthmus.dev/export: 'true'
  name: invoices
  namespace: billing
spec:
  clusterIP: 10.96.2.12
  ports:
  - name: grpc
    port: 9000
  - name: stats
    port: 8125
    protocol: UDP
  sessionAffinity: ClientIP
---
addressType: IPv4
apiVersion: discovery.k8s.io/v1
endpoints:
- addresses:
  - 10.2.12.1
  conditions:
    ready: true
  zone: zone-a
- addresses:
  - 10.2.12.2
  conditions:
    ready: true
  zone: zone-b
- addresses:
  - 10.2.12.3
  conditions:
    ready: false
  zone: zone-a
kind: EndpointSlice
metadata:
  labels:
    kubernetes.io/service-name: invoices
  name: invoices-1
  namespace: billing
ports:
- name: grpc
  port: 9000
- name: stats
  port: 8125
  protocol: UDP
