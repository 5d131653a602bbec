# The values that all clusters of a fleet share. Each cluster adds only its name: --set cluster=NAME.
clusterset: prod
# A cluster that is rebuilt under its name replaces its predecessor.
uid: from-git
gossip:
  # Two clusters with stable addresses. They may list themselves.
  join: [west.example.net:7946, east.example.net:7946]
image: {repository: registry.example.com/isthmus, tag: v0.1.0}

# `helm install` turns these on in a new installation. Argo CD and `helm template` need them here.
tunnel: {enabled: true}
podIdentity: true
importServices: true
namespace: {create: true}

dnsForwarding: {enabled: true}

# The AWS Load Balancer Controller would make the load balancer internal. Other clouds ignore these.
gossipService:
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-scheme: internet-facing
    service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: instance

tls:
  certManager: {enabled: true}

# cert-manager logs in to Vault with a token of this cluster, and can get only this cluster's identities: see vault.sh.
extraObjects:
  - apiVersion: cert-manager.io/v1
    kind: Issuer
    metadata: {name: isthmus}
    spec:
      vault:
        server: https://vault.example.net:8200
        path: "isthmus/sign/{{ .Values.cluster }}"
        auth:
          kubernetes:
            mountPath: "/v1/auth/{{ .Values.cluster }}"
            role: isthmus
            serviceAccountRef: {name: isthmus-issuer}
  - apiVersion: v1
    kind: ServiceAccount
    metadata: {name: isthmus-issuer}
    automountServiceAccountToken: false
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: Role
    metadata: {name: isthmus-issuer}
    rules: [{apiGroups: [""], resources: [serviceaccounts/token], resourceNames: [isthmus-issuer], verbs: [create]}]
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    metadata: {name: isthmus-issuer}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: isthmus-issuer}
    subjects: [{kind: ServiceAccount, name: cert-manager, namespace: cert-manager}]
