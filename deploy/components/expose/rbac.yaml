# This ClusterRole owns the objects that the watcher creates in other namespaces, so Kubernetes
# garbage-collects them when it is deleted.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: isthmus-expose
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [create, patch, delete]
  # Copies of the EndpointSlices of Services without a selector.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [create, patch, delete]
  - apiGroups: [discovery.k8s.io] # OpenShift requires it for addresses of Pods and Services
    resources: [endpointslices/restricted]
    verbs: [create]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [httproutes, grpcroutes]
    verbs: [create, patch, delete]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles]
    resourceNames: [isthmus-expose]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: isthmus-expose
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: isthmus-expose
subjects:
  - kind: ServiceAccount
    name: isthmus-watcher
    namespace: isthmus
