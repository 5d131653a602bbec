# Store the clusterset's root CA, from `isthmus pki init`, in the Secret isthmus-ca:
#
#   kubectl -n isthmus create secret tls isthmus-ca --cert=$HOME/.config/isthmus/ca.crt --key=$HOME/.config/isthmus/ca.key
#
# A user who can read that Secret can impersonate any cluster. Unless all clusters are equally trusted, use an
# external issuer that keeps the key and signs only this cluster's URIs (Vault, step-ca, a cloud's private
# CA), and change only issuerRef in certificates.yaml.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: isthmus
  namespace: isthmus
  labels:
    app.kubernetes.io/part-of: isthmus
spec:
  ca:
    secretName: isthmus-ca
