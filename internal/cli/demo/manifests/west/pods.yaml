# The clients in west. The tunnel identifies a Pod by its address. 127.0.0.1 is that of your terminal.
apiVersion: v1
kind: Pod
metadata:
  namespace: shop
  name: api-0
spec:
  serviceAccountName: api
  containers:
    - {name: api, image: api}
status:
  podIP: 127.0.0.1
---
apiVersion: v1
kind: Pod
metadata:
  namespace: ads
  name: tracker-0
spec:
  serviceAccountName: tracker
  containers:
    - {name: tracker, image: tracker}
status:
  podIP: 127.1.2.61
---
# Your terminal too. Where the ledger's virtual IP is an alias, as on macOS, connections to it come from that address.
apiVersion: v1
kind: Pod
metadata:
  namespace: shop
  name: api-0-alias
spec:
  serviceAccountName: api
  containers:
    - {name: api, image: api}
status:
  podIP: 127.107.173.114
