Forget: 24h0m0s
Members:
  east:
    IsMember: true
  lab: {}
  south: {}
  stranger: {}
Revocations: '[]'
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
      Locality:
        Region: region-east
        Zone: zone-a
      Name: east
      ServiceCIDRs:
      - 10.96.2.10/31
      - 10.96.2.12/30
      - 10.96.2.16/31
      Tunnel:
      - Addresses:
        - 192.0.2.2
        Check: 2
        Kind: 6
        Port: 7947
      UID: ER5IVNVQWFTWZI2FAARQK5273K
      Version: (devel)
    Services: 20
    Version:
      Epoch: 1799584950616
      Seq: 3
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
      Locality:
        Region: region-west
        Zone: zone-a
      Name: west
      Tunnel:
      - Addresses:
        - 192.0.2.1
        Check: 2
        Kind: 6
        Port: 7947
      UID: 7QPCDZCCVTL7WPQW2PGBZUCFGV
      Version: (devel)
    Version:
      Epoch: 1799584950599
      Seq: 1
  Services:
    s00.shop:
      east:
        ClusterIPs:
        - 10.96.2.10
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Kind: 1
        Name: s00
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
    s01.shop:
      east:
        ClusterIPs:
        - 10.96.2.11
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Kind: 1
        Name: s01
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
    s02.shop:
      east:
        ClusterIPs:
        - 10.96.2.12
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Kind: 1
        Name: s02
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
    s03.shop:
      east:
        ClusterIPs:
        - 10.96.2.13
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Kind: 1
        Name: s03
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
    s04.shop:
      east:
        ClusterIPs:
        - 10.96.2.14
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Kind: 1
        Name: s04
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
    s05.shop:
      east:
        ClusterIPs:
        - 10.96.2.15
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Kind: 1
        Name: s05
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
    s06.shop:
      east:
        ClusterIPs:
        - 10.96.2.16
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Kind: 1
        Name: s06
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
    s07.shop:
      east:
        ClusterIPs:
        - 10.96.2.17
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Kind: 1
        Name: s07
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
    s08.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.18
          Ready: true
        Kind: 3
        Name: s08
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s09.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.19
          Ready: true
        Kind: 3
        Name: s09
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s10.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.20
          Ready: true
        Kind: 3
        Name: s10
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s11.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.21
          Ready: true
        Kind: 3
        Name: s11
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s12.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.22
          Ready: true
        Kind: 3
        Name: s12
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s13.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.23
          Ready: true
        Kind: 3
        Name: s13
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s14.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.24
          Ready: true
        Kind: 3
        Name: s14
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s15.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.25
          Ready: true
        Kind: 3
        Name: s15
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s16.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.26
          Ready: true
        Kind: 3
        Name: s16
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s17.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.27
          Ready: true
        Kind: 3
        Name: s17
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s18.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.28
          Ready: true
        Kind: 3
        Name: s18
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
    s19.shop:
      east:
        ClusterIPs:
        - 169.254.0.0
        Counts:
        - Ready: 1
          Total: 1
          Zone: zone-a
        Endpoints:
        - Addr: 10.96.2.29
          Ready: true
        Kind: 3
        Name: s19
        Namespace: shop
        Ports:
        - Name: http
          Port: 80
          Protocol: 1
        Tunnel: true
        Withdrawn: true
TunnelPorts:
  s00.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s01.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s02.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s03.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s04.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s05.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s06.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s07.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s08.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s09.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s10.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s11.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s12.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s13.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s14.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s15.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s16.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s17.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s18.shop:
  - At: 80
    Port: 80
    Protocol: 1
  s19.shop:
  - At: 80
    Port: 80
    Protocol: 1
Viewer:
  CloseDenied: true
  Cluster: west
  IPFamilies: 1
  Locality:
    Region: region-west
    Zone: zone-a
  RequireTunnel: true
  RestrictReports: true
VirtualIPs:
  s00.shop:
  - 127.113.81.243
  s01.shop:
  - 127.124.44.126
  s02.shop:
  - 127.122.201.241
  s03.shop:
  - 127.70.80.124
  s04.shop:
  - 127.84.6.39
  s05.shop:
  - 127.108.213.226
  s06.shop:
  - 127.94.60.117
  s07.shop:
  - 127.66.20.96
  s08.shop:
  - 127.80.30.27
  s09.shop:
  - 127.118.144.38
  s10.shop:
  - 127.74.65.88
  s11.shop:
  - 127.103.211.77
  s12.shop:
  - 127.127.7.26
  s13.shop:
  - 127.77.79.255
  s14.shop:
  - 127.99.48.244
  s15.shop:
  - 127.87.81.73
  s16.shop:
  - 127.115.19.118
  s17.shop:
  - 127.99.49.235
  s18.shop:
  - 127.89.206.176
  s19.shop:
  - 127.90.142.5
