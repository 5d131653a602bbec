Known:
- north
- partner
- west
Members:
- north
- partner
- west
NextEpoch: 1799175246757
Peers: 5
Revocations: '[]'
UID: ED2HKDRIQRLWKUE4MC6ZXD4GJH
