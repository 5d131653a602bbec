Addresses:
  cart.shop:
  - 10.96.252.170
  catalog.shop:
  - 10.96.81.105
  db-0.east.db.shop:
  - 10.96.193.68
  db-1.east.db.shop:
  - 10.96.219.151
  db-2.east.db.shop:
  - 10.96.254.27
  db.shop:
  - 10.96.13.249
  invoices.billing:
  - 10.96.63.192
  search.shop:
  - 10.96.192.193
  web.shop:
  - 10.96.79.73
TunnelPorts:
  cart.shop:
  - At: 33177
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
  web.shop:
  - At: 33176
    Port: 80
    Protocol: 1
