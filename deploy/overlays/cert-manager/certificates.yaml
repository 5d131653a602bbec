# The identity is the SPIFFE URI, which contains clusterset, cluster and role. cert-manager adds the issuer's
# CA as ca.crt.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: isthmus-watcher-tls
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-watcher
    app.kubernetes.io/part-of: isthmus
spec:
  secretName: isthmus-watcher-tls
  issuerRef:
    group: cert-manager.io
    kind: Issuer
    name: isthmus
  commonName: west watcher
  uris:
    - spiffe://prod/cluster/west/watcher
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    size: 384
    rotationPolicy: Always
  # Certificates are reloaded without a restart, so a short lifetime is free. A failed renewal leaves ten days
  # to react.
  duration: 720h
  renewBefore: 240h
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: isthmus-agent-tls
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-agent
    app.kubernetes.io/part-of: isthmus
spec:
  secretName: isthmus-agent-tls
  issuerRef:
    group: cert-manager.io
    kind: Issuer
    name: isthmus
  commonName: west agent
  uris:
    - spiffe://prod/cluster/west/agent
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    size: 384
    rotationPolicy: Always
  # Certificates are reloaded without a restart, so a short lifetime is free. A failed renewal leaves ten days
  # to react.
  duration: 720h
  renewBefore: 240h
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: isthmus-tunnel-tls
  namespace: isthmus
  labels:
    app.kubernetes.io/name: isthmus-tunnel
    app.kubernetes.io/part-of: isthmus
spec:
  secretName: isthmus-tunnel-tls
  issuerRef:
    group: cert-manager.io
    kind: Issuer
    name: isthmus
  commonName: west tunnel
  uris:
    - spiffe://prod/cluster/west/tunnel
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    size: 384
    rotationPolicy: Always
  # Certificates are reloaded without a restart, so a short lifetime is free. A failed renewal leaves ten days
  # to react.
  duration: 720h
  renewBefore: 240h
