apiVersion: v1
data:
  address: 192.0.2.1:7946
  callers.yaml: |
    east:
    - 10.2.0.0/16
    - 192.0.2.2/32
  chosen.yaml: |
    expose: tunnel
    gossipService:
      type: LoadBalancer
    importServices: true
    partners:
      partner:
      - shop
    podIdentity: true
    tunnel:
      enabled: true
  peers.yaml: |
    east: 192.0.2.2:7946
  values.yaml: |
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
        clusters:
        - partner
        namespaces:
        - shop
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
    security:
      closeDenied: false
  version: (devel)
kind: ConfigMap
metadata:
  creationTimestamp: "2027-01-10T11:51:51Z"
  labels:
    app.kubernetes.io/part-of: isthmus
  name: isthmus-values
  namespace: isthmus
  resourceVersion: "556"
  uid: c700b957-aef9-47b4-bf50-6fb3c39d3843
