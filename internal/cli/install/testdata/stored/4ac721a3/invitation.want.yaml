Cluster: partner
Clusterset: prod
Expires: "2027-01-11T12:41:02Z"
HasTunnel: true
Peers:
  east:
    address: 192.0.2.2:7946
    context: ""
  west:
    address: 192.0.2.1:7946
    context: ""
Secrets:
- isthmus-watcher-tls
- isthmus-tunnel-tls
- isthmus-agent-tls
Zone: global
