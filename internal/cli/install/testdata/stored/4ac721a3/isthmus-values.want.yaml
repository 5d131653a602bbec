Address: 192.0.2.1:7946
Chosen:
  expose: tunnel
  gossipService:
    type: LoadBalancer
  partners:
    partner:
    - shop
  tunnel:
    enabled: true
ForSuccessor:
  expose: tunnel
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
Members:
  east:
    address: 192.0.2.2:7946
    callers:
    - 10.2.0.0/16
    - 192.0.2.2/32
    context: east
    zone: global
  west:
    address: 192.0.2.1:7946
    callers:
    - 10.1.0.0/16
    - 192.0.2.1/32
    context: west
    zone: global
Partners:
  partner:
  - shop
Peers:
  east:
    address: 192.0.2.2:7946
    callers:
    - 10.2.0.0/16
    - 192.0.2.2/32
    context: ""
Values:
  cluster: west
  clusterset: prod
  expose: tunnel
  forget: 48h
  gossip:
    join:
    - 192.0.2.2:7946
  gossipService:
    type: LoadBalancer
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
  importServices: true
  mcs: true
  namespace:
    create: true
  podIdentity: true
  routing:
    failover:
    - from: region-west
      to:
      - region-east
  security:
    closeDenied: false
  tunnel:
    enabled: true
Version: (devel)
