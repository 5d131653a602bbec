Forget: 48h0m0s
Import:
  Deny:
  - lab
  Owners:
    billing:
    - east
  Rules:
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
  stranger:
    IsMember: true
Revocations: '[]'
Table:
  Clusters:
  - Cluster:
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
      - 10.96.2.12/32
      - 10.96.2.20/32
      UID: ED2HKDRIQRLWKUE4MC6ZXD4GJH
    Services: 4
    Version:
      Epoch: 1799175246756
      Seq: 1
  - Cluster:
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
      - 10.96.3.20/31
      UID: 4DWQRO3J4OPFWIRGNWTUENQ25E
    Services: 1
    Version:
      Epoch: 1799175248013
      Seq: 1
  - Cluster:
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
      UID: R7KNKQS67QRKA362ZROGGIXUWT
    Services: 1
    Version:
      Epoch: 1799175248040
      Seq: 1
  - Cluster:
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
      ServiceCIDRs:
      - 10.96.0.0/16
      UID: 7ca590bc-4754-479c-afa2-ca7c80b331f7
    Services: 1
    Version:
      Epoch: 1799175249110
      Seq: 1
  Services:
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
        GatewaySet: default
        Kind: 2
        Name: db
        Namespace: shop
        Ports:
        - Name: sql
          Port: 5432
          Protocol: 1
    invoices.billing:
      east:
        ClientAffinity: true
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
        GatewaySet: default
        Kind: 1
        Name: search
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
      north:
        ClusterIPs:
        - 10.96.3.20
        Counts:
        - Ready: 1
          Total: 2
          Zone: zone-a
        - Total: 1
          Zone: zone-b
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
        ExportedAt: 1799175245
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
        Kind: 1
        Name: web
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Weight: 3
Viewer:
  Cluster: west
  Locality:
    Region: region-west
    Zone: zone-a
  Routing: '{"Failover":[{"From":"region-west","To":["region-east"]}],"Distribute":null,"Order":"","Affinity":"","SpillBelow":null,"Services":null}'
  VirtualIPs: 1
VirtualIPs:
  catalog.shop:
  - 10.96.225.247
  db.shop:
  - 10.96.9.227
  invoices.billing:
  - 10.96.55.6
  search.shop:
  - 10.96.59.106
  web.shop:
  - 10.96.130.200
