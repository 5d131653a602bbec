apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata:
    creationTimestamp: "2027-01-05T18:55:01Z"
    labels:
      app.kubernetes.io/managed-by: Helm
      app.kubernetes.io/name: isthmus-tunnel
      app.kubernetes.io/part-of: isthmus
      helm.sh/chart: isthmus-0.1.0
    name: isthmus-tunnel
    namespace: isthmus
    resourceVersion: "238"
    uid: 51d8009d-b335-46f8-8cc6-3edc39109b79
  spec:
    clusterIP: None
    clusterIPs:
    - None
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: tunnel
      port: 7947
      protocol: TCP
      targetPort: tunnel
    - name: http
      port: 8080
      protocol: TCP
      targetPort: http
    selector:
      app.kubernetes.io/name: isthmus-tunnel
    sessionAffinity: None
    type: ClusterIP
  status:
    loadBalancer: {}
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses:
    - 10.1.9.1
    conditions:
      ready: true
  kind: EndpointSlice
  metadata:
    annotations:
      kubectl.kubernetes.io/last-applied-configuration: |
        {"addressType":"IPv4","apiVersion":"discovery.k8s.io/v1","endpoints":[{"addresses":["10.1.9.1"],"conditions":{"ready":true}}],"kind":"EndpointSlice","metadata":{"annotations":{},"labels":{"endpointslice.kubernetes.io/managed-by":"endpointslice-controller.k8s.io","kubernetes.io/service-name":"isthmus-tunnel"},"name":"isthmus-tunnel-1","namespace":"isthmus"},"ports":[{"name":"tunnel","port":7947}]}
    creationTimestamp: "2027-01-05T18:55:14Z"
    generation: 1
    labels:
      endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
      kubernetes.io/service-name: isthmus-tunnel
    name: isthmus-tunnel-1
    namespace: isthmus
    resourceVersion: "283"
    uid: 16a88aef-e1bf-42eb-ba17-b09f6b350aa3
  ports:
  - name: tunnel
    port: 7947
    protocol: TCP
kind: List
metadata:
  resourceVersion: ""
