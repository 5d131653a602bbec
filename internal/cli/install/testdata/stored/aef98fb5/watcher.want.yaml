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
  - Bytes: 4194304
    Clusters:
    - north
    Namespaces:
    - shop
    NoAliases: true
    Services: 500
MCS: true
Routing:
  Failover:
  - From: region-west
    To:
    - region-east
Security:
  CheckLocalClients: true
  CloseDenied: true
  IsolateNamespaces: true
  RequireTunnel: true
  RestrictReports: true
  RestrictWatcherReports: true
