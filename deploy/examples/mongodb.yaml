# One member of a MongoDB replica set. docs/stateful-services.md says how those of several clusters find each other.
apiVersion: v1
kind: Namespace
metadata:
  name: db
---
apiVersion: v1
kind: Service
metadata:
  name: mongo
  namespace: db
  annotations:
    isthmus.dev/export: "true"
spec:
  clusterIP: None
  publishNotReadyAddresses: true # members have to find themselves before they are ready
  selector:
    app: mongo
  ports:
    - name: mongodb
      port: 27017
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mongo
  namespace: db
spec:
  serviceName: mongo
  replicas: 1
  selector:
    matchLabels:
      app: mongo
  template:
    metadata:
      labels:
        app: mongo
    spec:
      containers:
        - name: mongod
          image: mongo:8
          args: [--replSet=rs0, --bind_ip_all]
          ports:
            - name: mongodb
              containerPort: 27017
          volumeMounts:
            - name: data
              mountPath: /data/db
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
