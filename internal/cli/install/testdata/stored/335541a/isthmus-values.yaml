apiVersion: v1
data:
  address: 192.0.2.1:31997
  peers.yaml: |
    east: 192.0.2.2:7946
  values.yaml: |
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
kind: ConfigMap
metadata:
  creationTimestamp: "2027-01-05T18:53:18Z"
  labels:
    app.kubernetes.io/part-of: isthmus
  name: isthmus-values
  namespace: isthmus
  resourceVersion: "471"
  uid: 35780bf3-6ecf-428d-b54f-585b77d5b5cd
