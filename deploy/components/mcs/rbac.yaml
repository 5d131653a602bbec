# This ClusterRole owns the objects that the watcher creates in other namespaces, so Kubernetes
# garbage-collects them when it is deleted.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: isthmus-mcs
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
rules:
  # ServiceImports are created in the namespaces that exist.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [list, watch]
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceimports]
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceimports/status]
    verbs: [patch]
  # Virtual IPs.
  - apiGroups: [""]
    resources: [services]
    verbs: [create, patch, delete]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [create, patch, delete]
  - apiGroups: [discovery.k8s.io] # OpenShift requires it for addresses of Pods and Services
    resources: [endpointslices/restricted]
    verbs: [create]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles]
    resourceNames: [isthmus-mcs]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: isthmus-mcs
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: isthmus-mcs
subjects:
  - kind: ServiceAccount
    name: isthmus-watcher
    namespace: isthmus
