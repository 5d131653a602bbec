Addresses:
  cart.shop:
  - 10.96.99.90
  invoices.billing:
  - 10.96.58.144
  search.shop:
  - 10.96.130.212
  web.shop:
  - 10.96.133.49
TunnelPorts:
  cart.shop:
  - At: 33177
    Port: 5012
    Protocol: 1
  invoices.billing:
  - At: 20569
    Port: 8125
    Protocol: 2
  - At: 42250
    Port: 9000
    Protocol: 1
  web.shop:
  - At: 33176
    Port: 80
    Protocol: 1
