Drain:
  CloseAt: "2027-01-05T19:57:52Z"
  Drained: true
Known:
- east
- north
- partner
Members:
- east
- lab
- north
- partner
NextEpoch: 1799175410109
Retired:
- south
Revocations: '[central issuedBefore=2027-01-05T18:56:59Z]'
