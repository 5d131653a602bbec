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
    IsMember: true
  stranger:
    IsMember: true
Revocations: '[]'
Table:
  Clusters:
  - Cluster:
      Features:
      - tolerant
      - drain
      GatewaySets:
      - Gateways:
        - Addresses:
          - 192.0.2.2
          Check: 4
          Kind: 1
          Port: 15443
          Weight: 1
        Name: other
      Locality:
        Region: region-east
        Zone: zone-a
      Name: east
      ServiceCIDRs:
      - 10.96.2.10/32
      - 10.96.2.12/31
      Tunnel:
      - Addresses:
        - 192.0.2.2
        Check: 2
        Kind: 6
        Port: 7947
      UID: 3DOGLHNQ65L5BY5KBKXTM63Z2V
      Version: (devel)
    Services: 3
    Version:
      Epoch: 1799175314366
      Seq: 2
  - Cluster:
      Features:
      - tolerant
      - drain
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
      Tunnel:
      - Addresses:
        - 192.0.2.1
        Check: 2
        Kind: 6
        Port: 7947
        Weight: 1
      UID: fcc1bce1-a2a3-463f-b5db-c4d3b020973f
      Version: (devel)
    Services: 1
    Version:
      Epoch: 1799175315317
      Seq: 1
  Services:
    cart.shop:
      east:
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
        Tunnel: true
    search.shop:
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
        ExportedAt: 1799175313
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
        Tunnel: true
        Weight: 3
TunnelPorts:
  cart.shop:
  - At: 33177
    Port: 5012
    Protocol: 1
  invoices.billing:
  - At: 20569
    Port: 8125
    Protocol: 2
  - At: 42250
    Port: 9000
    Protocol: 1
  web.shop:
  - At: 33176
    Port: 80
    Protocol: 1
Viewer:
  Cluster: west
  Locality:
    Region: region-west
    Zone: zone-a
  Routing: '{"Failover":[{"From":"region-west","To":["region-east"]}],"Distribute":null,"Order":"","Affinity":"","SpillBelow":null,"Services":null}'
  VirtualIPs: 1
VirtualIPs:
  cart.shop:
  - 10.96.99.90
  invoices.billing:
  - 10.96.58.144
  search.shop:
  - 10.96.130.212
  web.shop:
  - 10.96.133.49
