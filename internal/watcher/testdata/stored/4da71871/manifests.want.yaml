Clusters:
- Cluster:
    Name: east
    ServiceCIDRs:
    - 10.96.2.10/32
    - 10.96.2.12/31
    - 10.96.2.14/32
    - 10.96.2.20/32
  Services: 6
  Version:
    Epoch: 1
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
      Weight: 3
