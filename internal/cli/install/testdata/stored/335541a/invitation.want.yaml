Cluster: partner
Clusterset: prod
Expires: "2027-01-06T18:54:02Z"
Peers:
  east:
    address: 192.0.2.2:7946
    context: ""
  west:
    address: 192.0.2.1:31997
    context: ""
Secrets:
- isthmus-watcher-tls
- isthmus-agent-tls
Zone: global
