apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata:
    creationTimestamp: "2027-01-10T11:51:51Z"
    labels:
      app.kubernetes.io/managed-by: Helm
      app.kubernetes.io/name: isthmus-tunnel
      app.kubernetes.io/part-of: isthmus
      helm.sh/chart: isthmus-0.1.0
    name: isthmus-tunnel
    namespace: isthmus
    resourceVersion: "457"
    uid: 497ae406-8054-4206-b93c-6263ed813835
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
    creationTimestamp: "2027-01-10T11:52:16Z"
    generation: 1
    labels:
      endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
      kubernetes.io/service-name: isthmus-tunnel
    name: isthmus-tunnel-1
    namespace: isthmus
    resourceVersion: "565"
    uid: 5c3b8e6a-e3b4-43cb-a237-19f6b2669f80
  ports:
  - name: tunnel
    port: 7947
    protocol: TCP
kind: List
metadata:
  resourceVersion: ""
