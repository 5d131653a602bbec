# For local agents, and for clients of the metrics and the HTTP API.
apiVersion: v1
kind: Service
metadata:
  name: isthmus-watcher
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
spec:
  selector:
    app.kubernetes.io/name: isthmus-watcher
  ports:
    - name: gossip
      port: 7946
      targetPort: gossip
    - name: http
      port: 8080
      targetPort: http
---
# Local watchers discover each other here (gossip.siblings), and forward connections that are meant for a
# sibling. It includes unready Pods, because a watcher becomes ready only after it has reached the others.
apiVersion: v1
kind: Service
metadata:
  name: isthmus-peers
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: # some admission policies reject two Services with the same one
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
  ports:
    - name: gossip
      port: 7946
      targetPort: gossip
---
# The only address that remote clusters must reach. Any TCP load balancer works, and so does type NodePort.
apiVersion: v1
kind: Service
metadata:
  name: isthmus-gossip
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
spec:
  type: LoadBalancer
  selector:
    app.kubernetes.io/name: isthmus-watcher
  ports:
    - name: gossip
      port: 7946
      targetPort: gossip
