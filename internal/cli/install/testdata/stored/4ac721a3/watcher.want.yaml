Cluster: west
Clusterset: prod
Expose:
  Tunnel: true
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
Join:
- 192.0.2.2:7946
MCS: true
Routing:
  Failover:
  - From: region-west
    To:
    - region-east
Security:
  CheckLocalClients: true
  IsolateNamespaces: true
  RequireTunnel: true
  RestrictReports: true
  RestrictWatcherReports: true
