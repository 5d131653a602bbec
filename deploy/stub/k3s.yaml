# k3s: CoreDNS imports the keys *.server of this ConfigMap. On RKE2, the Corefile must have that import,
# and the Deployment is rke2-coredns-rke2-coredns.
#
#   DNS=$(kubectl -n isthmus get service isthmus-dns -o jsonpath='{.spec.clusterIP}')
#   sed "s/10\.96\.0\.53/$DNS/" stub/k3s.yaml | kubectl apply --server-side -f -
#   kubectl -n kube-system rollout restart deployment coredns
#
# To remove it: kubectl -n kube-system patch configmap coredns-custom --type=json \
#   -p '[{"op": "remove", "path": "/data/isthmus.server"}]'
apiVersion: v1
kind: ConfigMap
metadata:
  name: coredns-custom
  namespace: kube-system
data:
  isthmus.server: |
    global:53 {
        errors {
            consolidate 1m ".*" error
        }
        forward . 10.96.0.53 {
            max_concurrent 1000
        }
    }
