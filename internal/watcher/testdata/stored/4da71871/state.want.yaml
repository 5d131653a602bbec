Drain:
  CloseAt: "2027-01-10T12:53:32Z"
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
NextEpoch: 1799581937836
Peers: 5
Retired:
- south
Revocations: '[central issuedBefore=2027-01-10T11:52:43Z]'
UID: HOQSIIFHWT57OA3I3ULWWATRPV
