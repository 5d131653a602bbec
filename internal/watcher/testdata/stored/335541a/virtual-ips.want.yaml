Addresses:
  catalog.shop:
  - 10.96.225.247
  db.shop:
  - 10.96.9.227
  invoices.billing:
  - 10.96.55.6
  search.shop:
  - 10.96.59.106
  web.shop:
  - 10.96.130.200
