apiVersion: v1
data:
  Corefile: |
    .:53 {
        errors
        health {
           lameduck 5s
        }
        ready
        kubernetes cluster.local in-addr.arpa ip6.arpa {
           pods insecure
           fallthrough in-addr.arpa ip6.arpa
           ttl 30
        }
        prometheus :9153
        forward . /etc/resolv.conf {
           max_concurrent 1000
        }
        cache 30
        loop
        reload
        loadbalance
    }

    # Added by `isthmus connect`, and removed by `isthmus disconnect`.
    global:53 clusterset.local:53 {
        errors {
            consolidate 1m ".*" error
        }
        forward . 10.96.255.180 {
            max_concurrent 1000
        }
    }
    # End of what `isthmus connect` has added.
kind: ConfigMap
metadata:
  creationTimestamp: "2027-01-05T18:56:08Z"
  name: coredns
  namespace: kube-system
  resourceVersion: "530"
  uid: e16f4b5d-bba6-4d80-b700-be7e14d6966f
