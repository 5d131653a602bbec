# A node says in which region and zone the cluster runs. Its external address
# is where NodePort services can be reached.
apiVersion: v1
kind: Node
metadata:
  name: west-node-1
  labels:
    topology.kubernetes.io/region: us-west1
    topology.kubernetes.io/zone: us-west1-a
status:
  conditions:
    - {type: Ready, status: "True"}
  addresses:
    - {type: ExternalIP, address: 127.1.0.10}
