Drain:
  CloseAt: "2027-01-10T12:54:19Z"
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
NextEpoch: 1799582046960
Retired:
- south
Revocations: '[central issuedBefore=2027-01-10T11:52:43Z]'
