apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      isthmus.dev/content: 087fe98335dbdf03/vip-invoices-billing-145f0124f2
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: billing/invoices
    creationTimestamp: "2027-01-05T18:54:09Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-invoices-billing-145f0124f2
    namespace: isthmus
    resourceVersion: "542"
    uid: d77396dc-a777-4eb7-91a6-08b709ea580b
  spec:
    clusterIP: 10.96.55.6
    clusterIPs:
    - 10.96.55.6
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: 8125-udp
      port: 8125
      protocol: UDP
      targetPort: 8125
    - name: 9000-tcp
      port: 9000
      protocol: TCP
      targetPort: 9000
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
    creationTimestamp: "2027-01-05T18:54:09Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-catalog-shop-3f7c5b88b4
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: d327ea44-a3e2-4df5-9648-fd7279d48e87
    resourceVersion: "546"
    uid: 216d249f-edcc-4c99-b16b-7692f86005b6
  spec:
    clusterIP: 10.96.225.247
    clusterIPs:
    - 10.96.225.247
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
      isthmus.dev/content: 0343e6ad32f5d5e8/vip-db-shop-a4d2b24ad8
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/db
    creationTimestamp: "2027-01-05T18:54:09Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-db-shop-a4d2b24ad8
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: d327ea44-a3e2-4df5-9648-fd7279d48e87
    resourceVersion: "548"
    uid: 579c9eba-1b6b-4289-bb79-f496aef19e5b
  spec:
    clusterIP: 10.96.9.227
    clusterIPs:
    - 10.96.9.227
    internalTrafficPolicy: Cluster
    ipFamilies:
    - IPv4
    ipFamilyPolicy: PreferDualStack
    ports:
    - name: sql
      port: 5432
      protocol: TCP
      targetPort: 5432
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
    creationTimestamp: "2027-01-05T18:54:09Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-search-shop-6213a9038f
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: d327ea44-a3e2-4df5-9648-fd7279d48e87
    resourceVersion: "552"
    uid: 029ef681-db54-4428-953c-b2c8d847607f
  spec:
    clusterIP: 10.96.59.106
    clusterIPs:
    - 10.96.59.106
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
      isthmus.dev/content: 68fef29004bff6ca/vip-web-shop-082775a046
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-05T18:54:09Z"
    labels:
      app.kubernetes.io/managed-by: isthmus
    name: vip-web-shop-082775a046
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: d327ea44-a3e2-4df5-9648-fd7279d48e87
    resourceVersion: "543"
    uid: 0297df56-35d0-4aa9-8421-e65648e291bf
  spec:
    clusterIP: 10.96.130.200
    clusterIPs:
    - 10.96.130.200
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
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses:
    - 192.0.2.2
    conditions:
      ready: true
      serving: true
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: 1511e11847a3c90e/vip-invoices-billing-145f0124f2-east-ipv4
      isthmus.dev/created-by: import.virtualIPs
      isthmus.dev/created-for: billing/invoices
    creationTimestamp: "2027-01-05T18:54:09Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-invoices-billing-145f0124f2
    name: vip-invoices-billing-145f0124f2-east-ipv4
    namespace: isthmus
    resourceVersion: "535"
    uid: 4bd54e33-34f3-42d9-91e5-2a8ff7e68b61
  ports:
  - name: 8125-udp
    port: 15443
    protocol: UDP
  - name: 9000-tcp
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
      isthmus.dev/content: 5f3a315b345222fa/vip-catalog-shop-3f7c5b88b4-partner-ipv4
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/catalog
    creationTimestamp: "2027-01-05T18:54:09Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-catalog-shop-3f7c5b88b4
      multicluster.kubernetes.io/service-name: catalog
      multicluster.kubernetes.io/source-cluster: partner
    name: vip-catalog-shop-3f7c5b88b4-partner-ipv4
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: d327ea44-a3e2-4df5-9648-fd7279d48e87
    resourceVersion: "536"
    uid: e1c00193-cf81-40ff-81a0-10030d62a128
  ports:
  - name: http
    port: 15443
    protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses:
    - 192.0.2.2
    conditions:
      ready: true
      serving: true
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: cf2fd347db2cc600/vip-db-shop-a4d2b24ad8-east-ipv4
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/db
    creationTimestamp: "2027-01-05T18:54:09Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-db-shop-a4d2b24ad8
      multicluster.kubernetes.io/service-name: db
      multicluster.kubernetes.io/source-cluster: east
    name: vip-db-shop-a4d2b24ad8-east-ipv4
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: d327ea44-a3e2-4df5-9648-fd7279d48e87
    resourceVersion: "538"
    uid: ffd04353-f185-48ef-8fbb-575474b14c84
  ports:
  - name: sql
    port: 15443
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
    creationTimestamp: "2027-01-05T18:54:09Z"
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
      uid: d327ea44-a3e2-4df5-9648-fd7279d48e87
    resourceVersion: "539"
    uid: 37c94d40-3754-42c8-802e-c1920a9f5a07
  ports:
  - name: http
    port: 80
    protocol: TCP
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses:
    - 192.0.2.2
    conditions:
      ready: true
      serving: true
  kind: EndpointSlice
  metadata:
    annotations:
      isthmus.dev/content: 338a24d4e1df4ffd/vip-web-shop-082775a046-east-ipv4
      isthmus.dev/created-by: mcs
      isthmus.dev/created-for: shop/web
    creationTimestamp: "2027-01-05T18:54:09Z"
    generation: 1
    labels:
      app.kubernetes.io/managed-by: isthmus
      endpointslice.kubernetes.io/managed-by: isthmus.dev
      kubernetes.io/service-name: vip-web-shop-082775a046
      multicluster.kubernetes.io/service-name: web
      multicluster.kubernetes.io/source-cluster: east
    name: vip-web-shop-082775a046-east-ipv4
    namespace: shop
    ownerReferences:
    - apiVersion: rbac.authorization.k8s.io/v1
      kind: ClusterRole
      name: isthmus-mcs
      uid: d327ea44-a3e2-4df5-9648-fd7279d48e87
    resourceVersion: "537"
    uid: 37ca71ad-fb09-40c9-91a3-2914f2398827
  ports:
  - name: http
    port: 15443
    protocol: TCP
kind: List
metadata:
  resourceVersion: ""
