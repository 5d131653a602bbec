# All fields: ../../base/watcher.yaml and docs/watcher.yaml.md.
clusterset: prod                       # the same in all clusters
cluster: CLUSTER
source:
  kubernetes: {}
expose: tunnel                         # remote clusters reach exported Services through one encrypted port
gossip:
  siblings: [isthmus-peers.isthmus.svc:7946]
  join: ["PEER:7946"]                  # a watcher of any remote cluster; preferably of two
tls:
  cert: /etc/isthmus-tls/tls.crt
  key: /etc/isthmus-tls/tls.key
  ca: /etc/isthmus-tls/ca.crt
http: 0.0.0.0:8080                     # the kubelet's probes come from the node
