Address: 192.0.2.1:31997
Chosen:
  expose: nodePort
  gossipService:
    type: NodePort
Members:
  east:
    address: 192.0.2.2:7946
    context: east
  west:
    address: 192.0.2.1:31997
    context: west
Peers:
  east:
    address: 192.0.2.2:7946
    context: ""
Values:
  cluster: west
  clusterset: prod
  expose: nodePort
  forget: 48h
  gossip:
    join:
    - 192.0.2.2:7946
  gossipService:
    type: NodePort
  image:
    digest: ""
    repository: example.com/isthmus
    tag: v1
  import:
    clusters:
      deny:
      - lab
    owners:
      billing:
      - east
    rules:
    - aliases: false
      bytes: 4MiB
      clusters:
      - north
      namespaces:
      - shop
      services: 500
  mcs: true
  namespace:
    create: true
  routing:
    failover:
    - from: region-west
      to:
      - region-east
