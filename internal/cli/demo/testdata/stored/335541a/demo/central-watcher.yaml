clusterset: demo
cluster: central
source:
  manifests: {dir: central}
gateways:
  - name: default
    addresses: [127.2.0.10]
    port: 8080
gossip: {listen: 127.0.0.1:7947, advertise: 127.0.0.1:7947, join: [127.0.0.1:7946, 127.0.0.1:7948]}
tls: {cert: pki/central-watcher.crt, key: pki/central-watcher.key, ca: pki/ca.crt}
state: state/central
health: {interval: 1s, timeout: 500ms}
http: 127.0.0.1:8082
