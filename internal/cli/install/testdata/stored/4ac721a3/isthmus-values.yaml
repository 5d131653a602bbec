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
    partners:
      partner:
      - shop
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
  version: (devel)
kind: ConfigMap
metadata:
  creationTimestamp: "2027-01-10T12:40:54Z"
  labels:
    app.kubernetes.io/part-of: isthmus
  name: isthmus-values
  namespace: isthmus
  resourceVersion: "539"
  uid: e56692b3-edc9-47f3-86f0-53b5ad4f34a2
