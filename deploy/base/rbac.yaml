# The watcher reads the objects that it exports, and the namespace whose UID identifies the cluster. It writes
# only to its own namespace. `create` has separate rules, because RBAC cannot restrict it by name. The agent
# has no permissions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: isthmus-watcher
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: isthmus-agent
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-agent
    app.kubernetes.io/part-of: isthmus
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: isthmus-watcher
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
rules:
  - apiGroups: [""]
    resources: [services, nodes]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports]
    verbs: [list, watch]
  # Optional: more sources of gateways. The watcher logs a missing permission and continues.
  - apiGroups: [networking.k8s.io]
    resources: [ingresses, servicecidrs]
    verbs: [list, watch]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gateways, listenersets, httproutes, grpcroutes, tlsroutes, tcproutes, udproutes]
    verbs: [list, watch]
  # Optional: VMs, external services and their routing rules.
  - apiGroups: [networking.istio.io]
    resources: [serviceentries, workloadentries, workloadgroups, destinationrules, virtualservices]
    verbs: [list, watch]
  # Optional: reports the export status to a Service's owner.
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [kube-system]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: isthmus-watcher
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: isthmus-watcher
subjects:
  - kind: ServiceAccount
    name: isthmus-watcher
    namespace: isthmus
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: isthmus-watcher
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [isthmus-watcher]
    verbs: [get, update]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [create]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [isthmus-epoch]
    verbs: [get, list, watch, update]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [isthmus-records]
    verbs: [get, update]
  # Dead nodes (source.probeNodes in watcher.yaml). If an agent's log can be read, its node is alive. Otherwise
  # the Pods of Isthmus there are marked as not ready.
  - apiGroups: [""]
    resources: [pods/log]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods/status]
    verbs: [patch]
  # Virtual IPs (import.virtualIPs in watcher.yaml).
  - apiGroups: [""]
    resources: [services]
    verbs: [create, patch, delete]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [create, patch, delete]
  - apiGroups: [discovery.k8s.io] # OpenShift requires it for addresses of Pods and Services
    resources: [endpointslices/restricted]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: isthmus-watcher
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: isthmus-watcher
subjects:
  - kind: ServiceAccount
    name: isthmus-watcher
    namespace: isthmus
---
# For `isthmus status`, `explain` and `calls`. It is bound to no one: see "Read access for teams" in docs/security.md.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: isthmus-viewer
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-viewer
    app.kubernetes.io/part-of: isthmus
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [pods/portforward]
    verbs: [create, get] # WebSockets need get
  - apiGroups: [apps] # with the Events, they show Pods that cannot be created
    resources: [daemonsets, deployments]
    verbs: [list]
  - apiGroups: [""]
    resources: [events]
    verbs: [list]
  - apiGroups: [coordination.k8s.io] # names the leading watcher, whose status is the most complete
    resources: [leases]
    resourceNames: [isthmus-watcher]
    verbs: [get]
