expose: tunnel
import:
  clusters:
    deny:
    - lab
  owners:
    billing:
    - east
  rules:
  - aliases: false
    bytes: 4MiB
    clusters:
    - north
    namespaces:
    - shop
    services: 500
