Drain:
  CloseAt: "2027-01-05T19:57:52Z"
  Drained: true
Known:
- north
- partner
- west
Members:
- lab
- north
- partner
- west
NextEpoch: 1799175408195
Peers: 5
Retired:
- south
Revocations: '[central issuedBefore=2027-01-05T18:56:59Z]'
UID: 5FMSHP5P7TE3M4R2GVIYDF7L5E
