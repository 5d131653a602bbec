apiVersion: v1
data:
  address: 192.0.2.1:7946
  callers.yaml: |
    {}
  chosen.yaml: |
    expose: tunnel
    gossipService:
      type: LoadBalancer
    tunnel:
      enabled: true
  peers.yaml: |
    {}
  values.yaml: |
    cluster: west
    clusterset: prod
    expose: tunnel
    forget: 48h
    gossip:
      join: []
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
        - north
        namespaces:
        - shop
        octets: 4MiB
        services: 500
    mcs: true
    namespace:
      create: true
    routing:
      failover:
      - from: region-west
        to:
        - region-east
  version: (devel)
kind: ConfigMap
metadata:
  creationTimestamp: "2027-01-05T18:55:01Z"
  labels:
    app.kubernetes.io/part-of: isthmus
  name: isthmus-values
  namespace: isthmus
  resourceVersion: "246"
  uid: 03fe74ca-b182-4658-9fe0-77cb0f8d7bc9
