apiVersion: v1
data:
  address: 192.0.2.1:7946
  callers.yaml: |
    east:
    - 192.0.2.2/32
  chosen.yaml: |
    expose: tunnel
    gossipService:
      type: LoadBalancer
    importServices: true
    partners:
      partner:
      - shop
    podIdentity: false
    security:
      checkLocalClients: true
      isolateNamespaces: true
      requireTunnel: true
      restrictReports: true
      restrictWatcherReports: true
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
  creationTimestamp: "2027-01-05T18:56:18Z"
  labels:
    app.kubernetes.io/part-of: isthmus
  name: isthmus-values
  namespace: isthmus
  resourceVersion: "536"
  uid: fda1e861-29bc-4f8c-9510-d184ce5aaf5e
