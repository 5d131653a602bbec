# GKE with kube-dns: stub domains.
#
#   DNS=$(kubectl -n isthmus get service isthmus-dns -o jsonpath='{.spec.clusterIP}')
#   sed "s/10\.96\.0\.53/$DNS/" stub/gke.yaml | kubectl apply --server-side --force-conflicts -f -
#
# This replaces all stub domains, so add any existing ones here. GKE with Cloud DNS ignores this ConfigMap.
#
# To remove it, delete only the entry "global": kubectl -n kube-system edit configmap kube-dns
apiVersion: v1
kind: ConfigMap
metadata:
  name: kube-dns
  namespace: kube-system
data:
  stubDomains: |
    {"global": ["10.96.0.53"]}
