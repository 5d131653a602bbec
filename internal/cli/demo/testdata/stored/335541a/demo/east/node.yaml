# A node says in which region and zone the cluster runs. Its external address
# is where NodePort services can be reached.
apiVersion: v1
kind: Node
metadata:
  name: east-node-1
  labels:
    topology.kubernetes.io/region: us-east1
    topology.kubernetes.io/zone: us-east1-b
status:
  conditions:
    - {type: Ready, status: "True"}
  addresses:
    - {type: ExternalIP, address: 127.3.0.10}
