apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: 3099ee67c41ed891/vip-invoices-billing-145f0124f2
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: billing/invoices
    creationTimestamp: "2027-01-05T18:55:16Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-invoices-billing-145f0124f2
    namespace: isthmus
    resourceVersion: "293"
    uid: f436a7cf-5b21-4728-8973-576a56e04719
  spec:
    clusterIP: 10.96.58.144
    clusterIPs:
    - 10.96.58.144
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: 8125-udp
      port: 8125
      protocol: UDP
      targetPort: 20569
    - name: 9000-tcp
      port: 9000
      protocol: TCP
      targetPort: 42250
    sessionAffinity: ClientIP
    sessionAffinityConfig:
      clientIP:
        timeoutSeconds: 10800
    type: ClusterIP
  status:
    loadBalancer: {}
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: 605d525b7c3d0d2d/vip-cart-shop-1d65beb267
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/cart
    creationTimestamp: "2027-01-05T18:55:20Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-cart-shop-1d65beb267
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: 5604564c-5ece-4afe-9981-769ff13e00a4
    resourceVersion: "310"
    uid: 45891487-e177-4913-a693-71741b6f4a5b
  spec:
    clusterIP: 10.96.99.90
    clusterIPs:
    - 10.96.99.90
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: http
      port: 5012
      protocol: TCP
      targetPort: 33177
    sessionAffinity: None
    type: ClusterIP
  status:
    loadBalancer: {}
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: 26de6aa09ebc4eff/vip-search-shop-6213a9038f
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/search
    creationTimestamp: "2027-01-05T18:55:16Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-search-shop-6213a9038f
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: 5604564c-5ece-4afe-9981-769ff13e00a4
    resourceVersion: "299"
    uid: 6811be33-547c-4e96-becd-f3de7f32b1eb
  spec:
    clusterIP: 10.96.130.212
    clusterIPs:
    - 10.96.130.212
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: http
      port: 80
      protocol: TCP
      targetPort: 80
    sessionAffinity: None
    type: ClusterIP
  status:
    loadBalancer: {}
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: 3cbf8c0b9b267c05/vip-web-shop-082775a046
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-05T18:55:16Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-web-shop-082775a046
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: 5604564c-5ece-4afe-9981-769ff13e00a4
    resourceVersion: "296"
    uid: 657ff3a5-6208-4891-b470-64849f4289c7
  spec:
    clusterIP: 10.96.133.49
    clusterIPs:
    - 10.96.133.49
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: http
      port: 80
      protocol: TCP
      targetPort: 33176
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
      isthmus.dev/content: 76fcc69fc199f7c8/vip-invoices-billing-145f0124f2-tunnel-ac5dafc85e
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: billing/invoices
    creationTimestamp: "2027-01-05T18:55:16Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-invoices-billing-145f0124f2
    name: vip-invoices-billing-145f0124f2-tunnel-ac5dafc85e
    namespace: isthmus
    resourceVersion: "290"
    uid: 8be58e73-0ffd-4958-bc09-e14c946223aa
  ports:
  - name: 8125-udp
    port: 20569
    protocol: UDP
  - name: 9000-tcp
    port: 42250
    protocol: TCP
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
      isthmus.dev/content: a3ceeb03c01ec11a/vip-cart-shop-1d65beb267-tunnel-ac5dafc85e
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/cart
    creationTimestamp: "2027-01-05T18:55:20Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-cart-shop-1d65beb267
      multicluster.kubernetes.io/service-name: cart
      multicluster.kubernetes.io/source-cluster: west
    name: vip-cart-shop-1d65beb267-tunnel-ac5dafc85e
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: 5604564c-5ece-4afe-9981-769ff13e00a4
    resourceVersion: "308"
    uid: 8d2dc4e1-98ba-4eee-9cf0-42f620732fa3
  ports:
  - name: http
    port: 33177
    protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses:
    - 10.1.20.1
    conditions:
      ready: true
    zone: zone-a
  - addresses:
    - 10.1.20.2
    conditions:
      ready: true
    zone: zone-b
  - addresses:
    - 10.1.20.3
    conditions:
      ready: false
    zone: zone-a
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: 2786b7cf25ce0430/vip-search-shop-6213a9038f-de72244d92
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/search
    creationTimestamp: "2027-01-05T18:55:16Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-search-shop-6213a9038f
      multicluster.kubernetes.io/service-name: search
      multicluster.kubernetes.io/source-cluster: west
    name: vip-search-shop-6213a9038f-de72244d92
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: 5604564c-5ece-4afe-9981-769ff13e00a4
    resourceVersion: "294"
    uid: 4e3acd11-10c7-4a2b-b31b-fb8617b60876
  ports:
  - name: http
    port: 80
    protocol: TCP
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
      isthmus.dev/content: 224434552fe81ad5/vip-web-shop-082775a046-tunnel-ac5dafc85e
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-05T18:55:16Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-web-shop-082775a046
      multicluster.kubernetes.io/service-name: web
      multicluster.kubernetes.io/source-cluster: west
    name: vip-web-shop-082775a046-tunnel-ac5dafc85e
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: 5604564c-5ece-4afe-9981-769ff13e00a4
    resourceVersion: "292"
    uid: abe57c0e-f13d-46a3-9133-204843d2152b
  ports:
  - name: http
    port: 33176
    protocol: TCP
kind: List
metadata:
  resourceVersion: ""
