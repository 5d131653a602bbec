apiVersion: v1
kind: ServiceAccount
metadata:
  name: isthmus-dns-forwarder
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-dns-forwarder
    app.kubernetes.io/part-of: isthmus
---
# Bound in kube-system only. Creating the trial Pod there is as powerful as any ServiceAccount of that namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: isthmus-dns-forwarder-edit
  labels:
    app.kubernetes.io/name: isthmus-dns-forwarder
    app.kubernetes.io/part-of: isthmus
rules:
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, list, create, update, delete, deletecollection]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, create, patch, delete, deletecollection]
  - apiGroups: [""]
    resources: [pods/log]
    verbs: [get]
  - apiGroups: [apps]
    resources: [deployments, daemonsets]
    verbs: [list, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: isthmus-dns-forwarder
  namespace: kube-system
  labels:
    app.kubernetes.io/name: isthmus-dns-forwarder
    app.kubernetes.io/part-of: isthmus
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: isthmus-dns-forwarder-edit
subjects:
  - kind: ServiceAccount
    name: isthmus-dns-forwarder
    namespace: isthmus
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: isthmus-dns-forwarder
  labels:
    app.kubernetes.io/name: isthmus-dns-forwarder
    app.kubernetes.io/part-of: isthmus
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list]
  - apiGroups: [operator.openshift.io]
    resources: [dnses]
    resourceNames: [default]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: isthmus-dns-forwarder
  labels:
    app.kubernetes.io/name: isthmus-dns-forwarder
    app.kubernetes.io/part-of: isthmus
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: isthmus-dns-forwarder
subjects:
  - kind: ServiceAccount
    name: isthmus-dns-forwarder
    namespace: isthmus
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: isthmus-dns-forwarder
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-dns-forwarder
    app.kubernetes.io/part-of: isthmus
rules:
  - apiGroups: [""]
    resources: [services]
    resourceNames: [isthmus-dns]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [isthmus-epoch]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: isthmus-dns-forwarder
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-dns-forwarder
    app.kubernetes.io/part-of: isthmus
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: isthmus-dns-forwarder
subjects:
  - kind: ServiceAccount
    name: isthmus-dns-forwarder
    namespace: isthmus
