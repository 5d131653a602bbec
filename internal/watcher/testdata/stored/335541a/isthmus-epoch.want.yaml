Known:
- east
- north
- partner
Members:
- east
- north
- partner
NextEpoch: 1799175249111
Revocations: '[]'
