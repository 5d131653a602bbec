east:
  address: 192.0.2.2:7946
  context: east
west:
  address: 192.0.2.1:31997
  context: west
