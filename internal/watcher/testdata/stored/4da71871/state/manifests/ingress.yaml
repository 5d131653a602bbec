apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: shop, name: web, annotations: {isthmus.dev/publish: "true", isthmus.dev/priority: "2"}}
spec:
  rules: [{host: shop.apps.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
status: {loadBalancer: {ingress: [{ip: 192.0.2.2}]}}
