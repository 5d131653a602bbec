clusterset: demo
cluster: west
source:
  manifests: {dir: west}
gateways:
  - name: default
    addresses: [127.1.0.10]
    port: 8080
gossip: {listen: 127.0.0.1:7946, advertise: 127.0.0.1:7946, join: [127.0.0.1:7947, 127.0.0.1:7948]}
tls: {cert: pki/west-watcher.crt, key: pki/west-watcher.key, ca: pki/ca.crt}
state: state/west
health: {interval: 1s, timeout: 500ms}
http: 127.0.0.1:8081
