apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata:
    creationTimestamp: "2027-01-05T18:56:18Z"
    labels:
      app.kubernetes.io/managed-by: Helm
      app.kubernetes.io/name: isthmus-tunnel
      app.kubernetes.io/part-of: isthmus
      helm.sh/chart: isthmus-0.1.0
    name: isthmus-tunnel
    namespace: isthmus
    resourceVersion: "444"
    uid: fb0bb2bb-e867-4c50-894e-efdc4592e01a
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
    creationTimestamp: "2027-01-05T18:56:47Z"
    generation: 1
    labels:
      endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
      kubernetes.io/service-name: isthmus-tunnel
    name: isthmus-tunnel-1
    namespace: isthmus
    resourceVersion: "545"
    uid: 89dd24d6-43b6-470a-a509-db228567fe6b
  ports:
  - name: tunnel
    port: 7947
    protocol: TCP
kind: List
metadata:
  resourceVersion: ""
