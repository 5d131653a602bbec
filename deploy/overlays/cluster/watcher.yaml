# All fields: ../../base/watcher.yaml and docs/watcher.yaml.md.
clusterset: prod                       # the same in all clusters
cluster: CLUSTER
source:
  kubernetes: {}
expose: tunnel                         # remote clusters reach exported Services through one encrypted port
security:
  requireTunnel: true                  # also Services with a load balancer or node port; goes with expose: tunnel
  isolateNamespaces: true              # a namespace exports only its own names and Pods
  checkLocalClients: true              # isthmus.dev/clients always applies to local clients of the tunnel too
  closeDenied: true                    # changed rules and withdrawn exports close open connections
  restrictReports: true                # only watchers and port-forwards read the tunnel's reports
  restrictWatcherReports: true         # only port-forwards read the client list from a watcher
gossip:
  siblings: [isthmus-peers.isthmus.svc:7946]
  join: ["PEER:7946"]                  # a watcher of any remote cluster; preferably of two
tls:
  cert: /etc/isthmus-tls/tls.crt
  key: /etc/isthmus-tls/tls.key
  ca: /etc/isthmus-tls/ca.crt
http: 0.0.0.0:8080                     # the kubelet's probes come from the node
