Addresses:
  cart.shop:
  - 10.96.145.48
  catalog.shop:
  - 10.96.229.36
  db-0.east.db.shop:
  - 10.96.66.46
  db-1.east.db.shop:
  - 10.96.250.199
  db-2.east.db.shop:
  - 10.96.51.122
  db.shop:
  - 10.96.83.73
  invoices.billing:
  - 10.96.196.205
  orders.shop:
  - 10.96.133.29
  search.shop:
  - 10.96.171.107
  web.shop:
  - 10.96.159.56
TunnelPorts:
  cart.shop:
  - At: 33176
    Port: 5012
    Protocol: 1
  db-0.east.db.shop:
  - At: 24870
    Port: 5432
    Protocol: 1
  db-1.east.db.shop:
  - At: 29333
    Port: 5432
    Protocol: 1
  db-2.east.db.shop:
  - At: 54236
    Port: 5432
    Protocol: 1
  db.shop:
  - At: 23602
    Port: 5432
    Protocol: 1
  invoices.billing:
  - At: 20569
    Port: 8125
    Protocol: 2
  - At: 42250
    Port: 9000
    Protocol: 1
  orders.shop:
  - At: 20461
    Port: 80
    Protocol: 1
  web.shop:
  - At: 33177
    Port: 80
    Protocol: 1
