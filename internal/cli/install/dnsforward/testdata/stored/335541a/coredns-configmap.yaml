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
    global:53 {
        bufsize 1232
        errors {
            consolidate 1m ".*" error show_first
        }
        forward . 10.96.197.128 {
            max_concurrent 1000
        }
    }
    # End of what `isthmus connect` has added.
kind: ConfigMap
metadata:
  creationTimestamp: "2027-01-05T18:52:19Z"
  name: coredns
  namespace: kube-system
  resourceVersion: "518"
  uid: eb408019-6ff3-4e10-8ee2-ca8315b13151
