apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: bcb9167a18d2c2bf/vip-db-0-east-db-shop-c8afacb4ac
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: east.db.shop/db-0
    creationTimestamp: "2027-01-05T18:56:50Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-db-0-east-db-shop-c8afacb4ac
    namespace: isthmus
    resourceVersion: "561"
    uid: b28ae500-c6ba-49cb-9b14-f49bf6bd521e
  spec:
    clusterIP: 10.96.193.68
    clusterIPs:
    - 10.96.193.68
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
    creationTimestamp: "2027-01-05T18:56:51Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-db-1-east-db-shop-e6b3967780
    namespace: isthmus
    resourceVersion: "569"
    uid: 656649e7-00ba-4bbc-b9e9-b4249256aaa9
  spec:
    clusterIP: 10.96.219.151
    clusterIPs:
    - 10.96.219.151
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
    creationTimestamp: "2027-01-05T18:56:51Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-db-2-east-db-shop-a1dbeaa5ab
    namespace: isthmus
    resourceVersion: "565"
    uid: 9678769e-5af6-47f7-9dbb-2ebba6043191
  spec:
    clusterIP: 10.96.254.27
    clusterIPs:
    - 10.96.254.27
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
    creationTimestamp: "2027-01-05T18:56:51Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-invoices-billing-145f0124f2
    namespace: isthmus
    resourceVersion: "571"
    uid: 41ed92d9-c25e-4045-881a-3db16e4fd698
  spec:
    clusterIP: 10.96.63.192
    clusterIPs:
    - 10.96.63.192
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
      isthmus.dev/content: 605d525b7c3d0d2d/vip-cart-shop-1d65beb267
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/cart
    creationTimestamp: "2027-01-05T18:56:56Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-cart-shop-1d65beb267
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "611"
    uid: 88cd1576-f0c0-4250-ad12-34d9ff3b470a
  spec:
    clusterIP: 10.96.252.170
    clusterIPs:
    - 10.96.252.170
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
      isthmus.dev/content: f172928a936af666/vip-catalog-shop-3f7c5b88b4
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/catalog
    creationTimestamp: "2027-01-05T18:56:52Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-catalog-shop-3f7c5b88b4
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "589"
    uid: 67b5b0c8-67ec-4d56-b505-9f21d2f4a893
  spec:
    clusterIP: 10.96.81.105
    clusterIPs:
    - 10.96.81.105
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
    creationTimestamp: "2027-01-05T18:56:52Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-db-shop-a4d2b24ad8
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "583"
    uid: 17b84680-ba4b-4556-881a-f64e330521b0
  spec:
    clusterIP: 10.96.13.249
    clusterIPs:
    - 10.96.13.249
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
      isthmus.dev/content: 26de6aa09ebc4eff/vip-search-shop-6213a9038f
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/search
    creationTimestamp: "2027-01-05T18:56:52Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-search-shop-6213a9038f
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "579"
    uid: a8344971-3616-493f-8f06-ac431180d015
  spec:
    clusterIP: 10.96.192.193
    clusterIPs:
    - 10.96.192.193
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
    creationTimestamp: "2027-01-05T18:56:52Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-web-shop-082775a046
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "587"
    uid: 49f66e3b-22fb-4487-b4b8-0ca14aefe75c
  spec:
    clusterIP: 10.96.79.73
    clusterIPs:
    - 10.96.79.73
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
  endpoints: null
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: bb3a2159621bff77/ports-vip-cart-shop-1d65beb267
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: shop/cart
    creationTimestamp: "2027-01-05T18:56:56Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: isthmus-reserved-ports
    name: ports-vip-cart-shop-1d65beb267
    namespace: isthmus
    resourceVersion: "606"
    uid: 55794dae-17b1-4ca7-8751-d0055b0271f3
  ports:
  - name: 5012-tcp
    port: 33177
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
    creationTimestamp: "2027-01-05T18:56:51Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: isthmus-reserved-ports
    name: ports-vip-db-shop-a4d2b24ad8
    namespace: isthmus
    resourceVersion: "558"
    uid: 6081becc-ebe0-4034-937e-b630de932415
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
      isthmus.dev/content: 9a3141e9b82e9b52/ports-vip-web-shop-082775a046
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-05T18:56:51Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: isthmus-reserved-ports
    name: ports-vip-web-shop-082775a046
    namespace: isthmus
    resourceVersion: "559"
    uid: f9f8588d-9786-4e1e-9e20-adf3c23b105d
  ports:
  - name: 80-tcp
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
      isthmus.dev/content: 5d6007eeacada860/vip-cart-shop-1d65beb267-tunnel-ac5dafc85e
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/cart
    creationTimestamp: "2027-01-05T18:56:56Z"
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
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "609"
    uid: aa27b9b4-1fed-4f2c-96c8-ff3aaed45da6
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
      isthmus.dev/content: 6aa079d2b945535e/vip-cart-shop-1d65beb267-tunnel-ac5dafc85e-mcs
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/cart
    creationTimestamp: "2027-01-05T18:56:56Z"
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
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "608"
    uid: c33c5979-da9c-4c38-b945-9179be0cff7e
  ports:
  - name: http
    port: 33177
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
    creationTimestamp: "2027-01-05T18:56:52Z"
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
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "585"
    uid: 3b37e297-9644-424e-bd69-f45b13b363d4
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
    creationTimestamp: "2027-01-05T18:56:52Z"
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
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "577"
    uid: 76b1a54a-5969-4a46-a8d2-9da43aef4ed9
  ports:
  - name: http
    port: 15443
    protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses:
    - 10.96.193.68
    conditions:
      ready: true
      serving: true
    hostname: db-0
  - addresses:
    - 10.96.219.151
    conditions:
      ready: true
      serving: true
    hostname: db-1
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: 2ecb3534e4304681/vip-db-shop-a4d2b24ad8-east-members-ipv4
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/db
    creationTimestamp: "2027-01-05T18:56:53Z"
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
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "597"
    uid: 908686e4-a4a9-410e-b9ab-b13918701871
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
    creationTimestamp: "2027-01-05T18:56:52Z"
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
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "593"
    uid: 3b32d166-e86a-4630-ad62-7c2ee03e7b44
  ports:
  - name: sql
    port: 23602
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
    creationTimestamp: "2027-01-05T18:56:51Z"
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
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "573"
    uid: a70c4a55-25ab-42b8-b93f-5f7392187cfe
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
    creationTimestamp: "2027-01-05T18:56:51Z"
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
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "562"
    uid: 55b805ef-1e6a-4919-9082-e7d07eb67507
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
      isthmus.dev/content: 2afd08dc47aace35/vip-web-shop-082775a046-tunnel-ac5dafc85e
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-05T18:56:52Z"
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
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "576"
    uid: bed9477a-1c6c-4da6-b866-e88be79f23a0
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
      isthmus.dev/content: 2da31d529c79edbc/vip-web-shop-082775a046-tunnel-ac5dafc85e-mcs
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-05T18:56:51Z"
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
      uid: dbc8a27c-6d38-434c-8d88-d4ad883654ea
    resourceVersion: "567"
    uid: 2ef65c9f-44cf-45ea-b02e-af925c402fd4
  ports:
  - name: http
    port: 33176
    protocol: TCP
kind: List
metadata:
  resourceVersion: ""
