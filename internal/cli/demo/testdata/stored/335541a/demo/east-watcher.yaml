clusterset: demo
cluster: east
source:
  manifests: {dir: east}
gateways:
  - name: default
    addresses: [127.3.0.10]
    port: 8080
gossip: {listen: 127.0.0.1:7948, advertise: 127.0.0.1:7948, join: [127.0.0.1:7946, 127.0.0.1:7947]}
tls: {cert: pki/east-watcher.crt, key: pki/east-watcher.key, ca: pki/ca.crt}
state: state/east
health: {interval: 1s, timeout: 500ms}
http: 127.0.0.1:8083
