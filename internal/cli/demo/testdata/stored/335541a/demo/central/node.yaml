# A node says in which region and zone the cluster runs. Its external address
# is where NodePort services can be reached.
apiVersion: v1
kind: Node
metadata:
  name: central-node-1
  labels:
    topology.kubernetes.io/region: us-central1
    topology.kubernetes.io/zone: us-central1-a
status:
  conditions:
    - {type: Ready, status: "True"}
  addresses:
    - {type: ExternalIP, address: 127.2.0.10}
