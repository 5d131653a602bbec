# Visitors from outside resolve this host. The lowest priority gets them, so central is the standby.
# A server at the address in the status plays the ingress controller and the Service.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  namespace: production
  name: shop
  annotations:
    isthmus.dev/publish: "true"
    isthmus.dev/priority: "1"
    isthmus.dev/check: http:8080/
spec:
  rules:
    - host: shop.apps.example.com
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 8080}}}}
status:
  loadBalancer:
    ingress:
      - ip: 127.2.0.80
---
# It has no EndpointSlice, so the health check decides.
apiVersion: v1
kind: Service
metadata:
  namespace: production
  name: shop
spec:
  ports:
    - {name: http, port: 8080}
