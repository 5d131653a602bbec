Clusters:
- Cluster:
    Name: east
    ServiceCIDRs:
    - 10.96.2.10/32
    - 10.96.2.12/32
    - 10.96.2.20/32
  Services: 4
  Version:
    Epoch: 1
Services:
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
