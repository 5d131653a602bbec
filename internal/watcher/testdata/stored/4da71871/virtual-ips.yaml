apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: bcb9167a18d2c2bf/vip-db-0-east-db-shop-c8afacb4ac
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: east.db.shop/db-0
    creationTimestamp: "2027-01-10T11:52:19Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-db-0-east-db-shop-c8afacb4ac
    namespace: isthmus
    resourceVersion: "586"
    uid: 027b74dd-020a-424f-b6ae-0a6d2641040a
  spec:
    clusterIP: 10.96.66.46
    clusterIPs:
    - 10.96.66.46
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - appProtocol: tcp
      name: 5432-tcp
      port: 5432
      protocol: TCP
      targetPort: 24870
    selector:
      app.kubernetes.io/name: isthmus-tunnel
    sessionAffinity: None
    type: ClusterIP
  status:
    loadBalancer: {}
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: 61a2857ad26a75f0/vip-db-1-east-db-shop-e6b3967780
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: east.db.shop/db-1
    creationTimestamp: "2027-01-10T11:52:19Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-db-1-east-db-shop-e6b3967780
    namespace: isthmus
    resourceVersion: "597"
    uid: 5eeb2019-7f1a-4f84-a29c-3c896a9c6f5d
  spec:
    clusterIP: 10.96.250.199
    clusterIPs:
    - 10.96.250.199
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - appProtocol: tcp
      name: 5432-tcp
      port: 5432
      protocol: TCP
      targetPort: 29333
    selector:
      app.kubernetes.io/name: isthmus-tunnel
    sessionAffinity: None
    type: ClusterIP
  status:
    loadBalancer: {}
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: 6f2d532c5cff7b1a/vip-db-2-east-db-shop-a1dbeaa5ab
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: east.db.shop/db-2
    creationTimestamp: "2027-01-10T11:52:19Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-db-2-east-db-shop-a1dbeaa5ab
    namespace: isthmus
    resourceVersion: "588"
    uid: e15e2c70-644a-48f0-9eaa-d4948b102b78
  spec:
    clusterIP: 10.96.51.122
    clusterIPs:
    - 10.96.51.122
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - appProtocol: tcp
      name: 5432-tcp
      port: 5432
      protocol: TCP
      targetPort: 54236
    selector:
      app.kubernetes.io/name: isthmus-tunnel
    sessionAffinity: None
    type: ClusterIP
  status:
    loadBalancer: {}
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: e987b8902a92f79c/vip-invoices-billing-145f0124f2
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: billing/invoices
    creationTimestamp: "2027-01-10T11:52:19Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-invoices-billing-145f0124f2
    namespace: isthmus
    resourceVersion: "591"
    uid: ef0f53d1-faec-46bd-adda-eab71007b593
  spec:
    clusterIP: 10.96.196.205
    clusterIPs:
    - 10.96.196.205
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: 8125-udp
      port: 8125
      protocol: UDP
      targetPort: 20569
    - appProtocol: tcp
      name: 9000-tcp
      port: 9000
      protocol: TCP
      targetPort: 42250
    selector:
      app.kubernetes.io/name: isthmus-tunnel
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
      isthmus.dev/content: caa2ea022aac0050/vip-cart-shop-1d65beb267
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/cart
    creationTimestamp: "2027-01-10T11:52:19Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-cart-shop-1d65beb267
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "610"
    uid: 972d1728-0588-440d-aa7a-84c8a6da0004
  spec:
    clusterIP: 10.96.145.48
    clusterIPs:
    - 10.96.145.48
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: http
      port: 5012
      protocol: TCP
      targetPort: 33176
    sessionAffinity: None
    type: ClusterIP
  status:
    loadBalancer: {}
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: f172928a936af666/vip-catalog-shop-3f7c5b88b4
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/catalog
    creationTimestamp: "2027-01-10T11:52:19Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-catalog-shop-3f7c5b88b4
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "611"
    uid: 9e535ec9-0990-4e26-821c-c1411b7997a5
  spec:
    clusterIP: 10.96.229.36
    clusterIPs:
    - 10.96.229.36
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
      isthmus.dev/content: ff3647cbb596b67d/vip-db-shop-a4d2b24ad8
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/db
    creationTimestamp: "2027-01-10T11:52:19Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-db-shop-a4d2b24ad8
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "608"
    uid: 03882e13-5a3f-4f1e-a57b-ef5fc5dcdba8
  spec:
    clusterIP: 10.96.83.73
    clusterIPs:
    - 10.96.83.73
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: sql
      port: 5432
      protocol: TCP
      targetPort: 23602
    sessionAffinity: None
    type: ClusterIP
  status:
    loadBalancer: {}
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: 7d887b389e3e605c/vip-orders-shop-8935cdb953
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/orders
    creationTimestamp: "2027-01-10T11:52:19Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-orders-shop-8935cdb953
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "617"
    uid: aa9e3976-08b2-44a4-b30f-c5315eb33cab
  spec:
    clusterIP: 10.96.133.29
    clusterIPs:
    - 10.96.133.29
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: http
      port: 80
      protocol: TCP
      targetPort: 20461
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
    creationTimestamp: "2027-01-10T11:52:19Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-search-shop-6213a9038f
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "613"
    uid: de672f16-aee9-4916-a50a-66f40512ed7e
  spec:
    clusterIP: 10.96.171.107
    clusterIPs:
    - 10.96.171.107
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
      isthmus.dev/content: a2f8bbe6e574cb08/vip-web-shop-082775a046
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-10T11:52:19Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-web-shop-082775a046
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "620"
    uid: a582a271-d8fd-49f6-8ca6-8d82833134a1
  spec:
    clusterIP: 10.96.159.56
    clusterIPs:
    - 10.96.159.56
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: http
      port: 80
      protocol: TCP
      targetPort: 33177
    sessionAffinity: None
    type: ClusterIP
  status:
    loadBalancer: {}
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints: null
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: c17283265aa33200/ports-vip-cart-shop-1d65beb267
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: shop/cart
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: isthmus-reserved-ports
    name: ports-vip-cart-shop-1d65beb267
    namespace: isthmus
    resourceVersion: "581"
    uid: 5ef2849e-44e8-4eaf-ab10-6dd924777606
  ports:
  - name: 5012-tcp
    port: 33176
    protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints: null
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: 1a6887bdda3a8756/ports-vip-db-shop-a4d2b24ad8
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: shop/db
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: isthmus-reserved-ports
    name: ports-vip-db-shop-a4d2b24ad8
    namespace: isthmus
    resourceVersion: "582"
    uid: c9692c09-04d1-42b8-8c8b-333ab52d0ad1
  ports:
  - name: 5432-tcp
    port: 23602
    protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints: null
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: b63b8451ed4abbf7/ports-vip-orders-shop-8935cdb953
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: shop/orders
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: isthmus-reserved-ports
    name: ports-vip-orders-shop-8935cdb953
    namespace: isthmus
    resourceVersion: "579"
    uid: b086973a-1959-4464-ba4f-f1d51297e79e
  ports:
  - name: 80-tcp
    port: 20461
    protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints: null
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: 18015671980b35f2/ports-vip-web-shop-082775a046
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: isthmus-reserved-ports
    name: ports-vip-web-shop-082775a046
    namespace: isthmus
    resourceVersion: "583"
    uid: e0932bde-0183-43be-9090-ed2565ad4a46
  ports:
  - name: 80-tcp
    port: 33177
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
      isthmus.dev/content: 7449003485600e9f/vip-cart-shop-1d65beb267-tunnel-ac5dafc85e
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/cart
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-cart-shop-1d65beb267
      multicluster.kubernetes.io/source-cluster: west
    name: vip-cart-shop-1d65beb267-tunnel-ac5dafc85e
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "603"
    uid: 189bd35d-30f4-4504-ab38-3a1d1eefb7b8
  ports:
  - name: http
    port: 33176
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
      isthmus.dev/content: 5f1b3a03e5986c44/vip-cart-shop-1d65beb267-tunnel-ac5dafc85e-mcs
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/cart
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      multicluster.kubernetes.io/service-name: cart
      multicluster.kubernetes.io/source-cluster: west
      service.kubernetes.io/headless: ""
    name: vip-cart-shop-1d65beb267-tunnel-ac5dafc85e-mcs
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "594"
    uid: 042d091b-47bf-4bf8-8da9-018b5edb9ac5
  ports:
  - name: http
    port: 33176
    protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses:
    - 192.0.2.6
    conditions:
      ready: true
      serving: true
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: 344555f659f78dbb/vip-catalog-shop-3f7c5b88b4-partner-ipv4
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/catalog
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-catalog-shop-3f7c5b88b4
      multicluster.kubernetes.io/source-cluster: partner
    name: vip-catalog-shop-3f7c5b88b4-partner-ipv4
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "600"
    uid: d242f472-e7a5-43a4-9253-04cee13a961d
  ports:
  - name: http
    port: 15443
    protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses:
    - 192.0.2.6
    conditions:
      ready: true
      serving: true
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: dee214db713089b0/vip-catalog-shop-3f7c5b88b4-partner-ipv4-mcs
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/catalog
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      multicluster.kubernetes.io/service-name: catalog
      multicluster.kubernetes.io/source-cluster: partner
      service.kubernetes.io/headless: ""
    name: vip-catalog-shop-3f7c5b88b4-partner-ipv4-mcs
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "589"
    uid: 4a8f36aa-0f68-40ab-9943-4b1ddb2311a0
  ports:
  - name: http
    port: 15443
    protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses:
    - 10.96.66.46
    conditions:
      ready: true
      serving: true
    hostname: db-0
  - addresses:
    - 10.96.250.199
    conditions:
      ready: true
      serving: true
    hostname: db-1
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: e934627992d95f13/vip-db-shop-a4d2b24ad8-east-members-ipv4
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/db
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      multicluster.kubernetes.io/service-name: db
      multicluster.kubernetes.io/source-cluster: east
    name: vip-db-shop-a4d2b24ad8-east-members-ipv4
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "627"
    uid: a9bdd8b8-b707-4f8b-ab4a-80cea06d1b84
  ports:
  - name: sql
    port: 5432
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
      isthmus.dev/content: 61fc8f317985165c/vip-db-shop-a4d2b24ad8-tunnel-ac5dafc85e
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/db
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 2
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-db-shop-a4d2b24ad8
    name: vip-db-shop-a4d2b24ad8-tunnel-ac5dafc85e
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "622"
    uid: 296b5f92-eee5-4c52-aa34-329bff47017d
  ports:
  - name: sql
    port: 23602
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
      isthmus.dev/content: 673c285ac9cab785/vip-orders-shop-8935cdb953-tunnel-ac5dafc85e
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/orders
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-orders-shop-8935cdb953
      multicluster.kubernetes.io/source-cluster: west
    name: vip-orders-shop-8935cdb953-tunnel-ac5dafc85e
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "601"
    uid: 427c7c81-f1f9-4fa0-aa31-9944351910c9
  ports:
  - name: http
    port: 20461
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
      isthmus.dev/content: 8015c7d045e73bba/vip-orders-shop-8935cdb953-tunnel-ac5dafc85e-mcs
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/orders
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      multicluster.kubernetes.io/service-name: orders
      multicluster.kubernetes.io/source-cluster: west
      service.kubernetes.io/headless: ""
    name: vip-orders-shop-8935cdb953-tunnel-ac5dafc85e-mcs
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "593"
    uid: 527b12de-3a12-4d62-a622-ae4d7aee0987
  ports:
  - name: http
    port: 20461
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
      isthmus.dev/content: 833df1221e295272/vip-search-shop-6213a9038f-de72244d92
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/search
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-search-shop-6213a9038f
      multicluster.kubernetes.io/source-cluster: west
    name: vip-search-shop-6213a9038f-de72244d92
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "602"
    uid: 3ccaa8c9-59f2-4909-b72b-4797c3bfd7ba
  ports:
  - name: http
    port: 80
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
      isthmus.dev/content: b0b5be81987b70aa/vip-search-shop-6213a9038f-de72244d92-mcs
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/search
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      multicluster.kubernetes.io/service-name: search
      multicluster.kubernetes.io/source-cluster: west
      service.kubernetes.io/headless: ""
    name: vip-search-shop-6213a9038f-de72244d92-mcs
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "584"
    uid: e2ec2f52-3cc9-4e70-83aa-46097255b712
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
      isthmus.dev/content: b7cd33a94e0e34ee/vip-web-shop-082775a046-tunnel-ac5dafc85e
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-web-shop-082775a046
      multicluster.kubernetes.io/source-cluster: west
    name: vip-web-shop-082775a046-tunnel-ac5dafc85e
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "605"
    uid: ed54567a-d44a-4ceb-b07b-acd04de6d71c
  ports:
  - name: http
    port: 33177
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
      isthmus.dev/content: fe4bfd1ec3f926cf/vip-web-shop-082775a046-tunnel-ac5dafc85e-mcs
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-10T11:52:19Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      multicluster.kubernetes.io/service-name: web
      multicluster.kubernetes.io/source-cluster: west
      service.kubernetes.io/headless: ""
    name: vip-web-shop-082775a046-tunnel-ac5dafc85e-mcs
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: af79fbae-7963-405f-8a13-1e9af3294441
    resourceVersion: "596"
    uid: fa006b79-ec92-4309-a9fd-3e6d16aafcb1
  ports:
  - name: http
    port: 33177
    protocol: TCP
kind: List
metadata:
  resourceVersion: ""
