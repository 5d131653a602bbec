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
