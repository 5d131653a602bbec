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
        forward . 10.96.19.182 {
            max_concurrent 1000
        }
    }
    # End of what `isthmus connect` has added.
kind: ConfigMap
metadata:
  creationTimestamp: "2027-01-10T11:50:25Z"
  name: coredns
  namespace: kube-system
  resourceVersion: "549"
  uid: ae2a8140-ce60-4f36-bc6f-55e8ceeaa44c
