apiVersion: v1
kind: Node
metadata:
  name: edge-node-1
  labels:
    topology.kubernetes.io/region: factory
    topology.kubernetes.io/zone: hall-1
status:
  conditions:
    - {type: Ready, status: "True"}
