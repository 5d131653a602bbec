east:
  address: 192.0.2.2:7946
  callers:
  - 10.2.0.0/16
  - 192.0.2.2/32
  context: east
  zone: global
west:
  address: 192.0.2.1:7946
  callers:
  - 10.1.0.0/16
  - 192.0.2.1/32
  context: west
  zone: global
