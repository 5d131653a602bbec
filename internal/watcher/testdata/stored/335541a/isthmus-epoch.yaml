apiVersion: v1
data:
  clusters: east north partner
  epoch: "1799175249110"
kind: ConfigMap
metadata:
  creationTimestamp: "2027-01-05T18:54:07Z"
  name: isthmus-epoch
  namespace: isthmus
  resourceVersion: "561"
  uid: 824bb4e4-c070-47f6-ac0e-74a82c711484
