Forget: 48h0m0s
Import:
  Deny:
  - lab
  Owners:
    billing:
    - east
  Rules:
  - Clusters:
    - partner
    Namespaces:
    - shop
    NoAliases: true
  - Bytes: 4194304
    Clusters:
    - north
    Namespaces:
    - shop
    NoAliases: true
    Services: 500
Members:
  east:
    IsMember: true
  lab:
    IsMember: true
  south:
    IsRetired: true
  stranger: {}
Revocations: '[central issuedBefore=2027-01-10T11:52:43Z north serial=5c0e9a]'
Table:
  Clusters:
  - Cluster:
      Features:
      - tolerant
      - drain
      - revoke
      - close
      - relay
      - identity
      - priority
      - max-requests
      - instance
      GatewaySets:
      - Gateways:
        - Addresses:
          - 192.0.2.2
          Check: 4
          Kind: 1
          Port: 15443
          Weight: 1
        Name: default
      Locality:
        Region: region-east
        Zone: zone-a
      Name: east
      ServiceCIDRs:
      - 10.96.2.10/32
      - 10.96.2.12/31
      - 10.96.2.14/32
      - 10.96.2.20/32
      Tunnel:
      - Addresses:
        - 192.0.2.2
        Check: 2
        Kind: 6
        Port: 7947
      UID: HOQSIIFHWT57OA3I3ULWWATRPV
      Version: (devel)
    Services: 6
    Version:
      Epoch: 1799581937835
      Seq: 1
  - Cluster:
      Features:
      - tolerant
      - drain
      - revoke
      - close
      - relay
      - identity
      - priority
      - max-requests
      - instance
      GatewaySets:
      - Gateways:
        - Addresses:
          - 192.0.2.3
          Check: 4
          Kind: 1
          Port: 15443
          Weight: 1
        Name: default
      Locality:
        Region: region-north
        Zone: zone-a
      Name: north
      ServiceCIDRs:
      - 10.96.3.14/32
      - 10.96.3.21/32
      Tunnel:
      - Addresses:
        - 192.0.2.3
        Check: 2
        Kind: 6
        Port: 7947
      UID: CRTM3SCEOGPQ4N5XGDWJKZSXHP
      Version: (devel)
    Services: 1
    Version:
      Epoch: 1799581937422
      Seq: 1
  - Cluster:
      Features:
      - tolerant
      - drain
      - revoke
      - close
      - relay
      - identity
      - priority
      - max-requests
      - instance
      GatewaySets:
      - Gateways:
        - Addresses:
          - 192.0.2.6
          Check: 4
          Kind: 1
          Port: 15443
          Weight: 1
        Name: default
      Locality:
        Region: region-partner
        Zone: zone-a
      Name: partner
      ServiceCIDRs:
      - 10.96.6.22/32
      UID: E2U4CQYSGDMXCO46CCBD7FDVE4
      Version: (devel)
    Services: 1
    Version:
      Epoch: 1799581937616
      Seq: 1
  - Cluster:
      Features:
      - tolerant
      - drain
      - revoke
      - close
      - relay
      - identity
      - priority
      - max-requests
      - instance
      GatewaySets:
      - Gateways:
        - Addresses:
          - 192.0.2.1
          Check: 4
          Kind: 1
          Port: 15443
          Weight: 1
        Name: default
      Locality:
        Region: region-west
        Zone: zone-a
      Name: west
      PodCIDRs:
      - 10.1.0.0/16
      ServiceCIDRs:
      - 10.96.0.0/16
      Tunnel:
      - Addresses:
        - 192.0.2.1
        Check: 2
        Kind: 6
        Port: 7947
        Weight: 1
      UID: 6cd32d5f-32b8-4fe4-8377-ab413fca9a26
      Version: (devel)
    Services: 1
    Version:
      Epoch: 1799581938677
      Seq: 1
  Hosts:
    shop.apps.example.com:
    - Addresses:
      - 192.0.2.2
      Check:
        Check: 3
        Port: 80
      Cluster: east
      FollowsRedirect: true
      Name: shop.apps.example.com
      Namespace: shop
      Object: Ingress web
      Priority: 2
      ServerName: shop.apps.example.com
      Since: 1799581937
      Weight: 1
  Services:
    cart.shop:
      east:
        Audit: true
        CheckLocal: true
        Clients:
        - '*/shop'
        ClusterIPs:
        - 10.96.2.13
        Counts:
        - Ready: 1
          Total: 2
          Zone: zone-a
        - Ready: 1
          Total: 1
          Zone: zone-b
        Kind: 1
        Name: cart
        Namespace: shop
        Ports:
        - Name: http
          Port: 5012
          Protocol: 1
        Tunnel: true
    catalog.shop:
      partner:
        ClusterIPs:
        - 10.96.6.22
        Counts:
        - Ready: 1
          Total: 2
          Zone: zone-a
        - Ready: 1
          Total: 1
          Zone: zone-b
        Kind: 1
        Name: catalog
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
    db.shop:
      east:
        CheckLocal: true
        Clients:
        - north
        - west/shop
        Counts:
        - Ready: 1
          Total: 2
          Zone: zone-a
        - Ready: 1
          Total: 1
          Zone: zone-b
        Endpoints:
        - Addr: 10.2.11.1
          Hostname: db-0
          Ready: true
          Zone: zone-a
        - Addr: 10.2.11.2
          Hostname: db-1
          Ready: true
          Zone: zone-b
        - Addr: 10.2.11.3
          Hostname: db-2
          Zone: zone-a
        Kind: 2
        Name: db
        Namespace: shop
        Ports:
        - Name: sql
          Port: 5432
          Protocol: 1
        Tunnel: true
    invoices.billing:
      east:
        CheckLocal: true
        ClientAffinity: true
        Clients:
        - west/billing
        - west/shop/api
        ClusterIPs:
        - 10.96.2.12
        Counts:
        - Ready: 1
          Total: 2
          Zone: zone-a
        - Ready: 1
          Total: 1
          Zone: zone-b
        Kind: 1
        Name: invoices
        Namespace: billing
        Ports:
        - Name: grpc
          Port: 9000
          Protocol: 1
        - Name: stats
          Port: 8125
          Protocol: 2
        Tunnel: true
    orders.shop:
      east:
        ClusterIPs:
        - 10.96.2.14
        Counts:
        - Ready: 1
          Total: 2
          Zone: zone-a
        - Ready: 1
          Total: 1
          Zone: zone-b
        Failover:
          CloseAfter: 5000000000
          Delay: 60000000000
          Priority: 1
        Kind: 1
        Name: orders
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
      north:
        ClusterIPs:
        - 10.96.3.14
        Counts:
        - Ready: 1
          Total: 2
          Zone: zone-a
        - Ready: 1
          Total: 1
          Zone: zone-b
        Failover:
          Delay: 60000000000
          Priority: 2
        Kind: 1
        Name: orders
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
    search.shop:
      east:
        ClusterIPs:
        - 10.96.2.20
        Counts:
        - Ready: 1
          Total: 2
          Zone: zone-a
        - Ready: 1
          Total: 1
          Zone: zone-b
        Drained: true
        GatewaySet: default
        Kind: 1
        Name: search
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
      west:
        ClusterIPs:
        - 10.96.1.20
        Counts:
        - Ready: 1
          Total: 2
          Zone: zone-a
        - Ready: 1
          Total: 1
          Zone: zone-b
        ExportedAt: 1799581936
        GatewaySet: default
        Kind: 1
        Name: search
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
    web.shop:
      east:
        Aliases:
        - www.shop.example
        ClusterIPs:
        - 10.96.2.10
        Counts:
        - Ready: 1
          Total: 2
          Zone: zone-a
        - Ready: 1
          Total: 1
          Zone: zone-b
        Failover:
          MaxRequests: 100
        Kind: 1
        Name: web
        Namespace: shop
        PerRequest: true
        Pods:
          BesideClusterIP: true
          Groups:
          - Addrs:
            - 10.2.10.1
            - 10.2.10.2
            Ports:
            - 80
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Weight: 3
TunnelPorts:
  cart.shop:
  - At: 33176
    Port: 5012
    Protocol: 1
  db-0.east.db.shop:
  - At: 24870
    Port: 5432
    Protocol: 1
  db-1.east.db.shop:
  - At: 29333
    Port: 5432
    Protocol: 1
  db-2.east.db.shop:
  - At: 54236
    Port: 5432
    Protocol: 1
  db.shop:
  - At: 23602
    Port: 5432
    Protocol: 1
  invoices.billing:
  - At: 20569
    Port: 8125
    Protocol: 2
  - At: 42250
    Port: 9000
    Protocol: 1
  orders.shop:
  - At: 20461
    Port: 80
    Protocol: 1
  web.shop:
  - At: 33177
    Port: 80
    Protocol: 1
Viewer:
  Cluster: west
  IPFamilies: 1
  Locality:
    Region: region-west
    Zone: zone-a
  Publish: '{"zones":[{"name":"apps.example.com","nameServers":["ns-west.example.com","ns-east.example.com"],"hosts":[{"match":"shop.apps.example.com","namespaces":["shop"]}]}],"health":{"interval":5000000000,"timeout":2000000000,"unhealthy":3,"healthy":2}}'
  RequireTunnel: true
  RestrictReports: true
  Routing: '{"Failover":[{"From":"region-west","To":["region-east"]}],"Distribute":null,"Order":"","Affinity":"","SpillBelow":null,"Services":null}'
  VirtualIPs: 1
VirtualIPs:
  cart.shop:
  - 10.96.145.48
  catalog.shop:
  - 10.96.229.36
  db.shop:
  - 10.96.83.73
  orders.shop:
  - 10.96.133.29
  search.shop:
  - 10.96.171.107
  web.shop:
  - 10.96.159.56
