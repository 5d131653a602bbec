# The suites that are too slow for a pull request.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  groups:
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - id: list
        shell: bash # with pipefail
        run: make --silent cluster-groups | jq --raw-input --raw-output '"names=\(split(" "))"' >>"$GITHUB_OUTPUT"
  clusters:
    name: clusters GROUP=${{ matrix.group }}
    needs: groups
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON(needs.groups.outputs.names) }}
    uses: ./.github/workflows/make.yaml
    with:
      targets: clusters GROUP=${{ matrix.group }}
      timeout-minutes: 150
  make:
    name: ${{ matrix.targets }}
    strategy:
      fail-fast: false
      matrix:
        targets:
          - test # the short form without inlining, as in a new clone
          - prerelease
          - gameday
          - published
          - e2e-faults
          - platforms
          - newest-kubernetes
          - coredns-versions
          - churn
          - fuzz fuzz-server
          - stress
          - vuln
          - vet-macos
    uses: ./.github/workflows/make.yaml
    with:
      targets: ${{ matrix.targets }}
      timeout-minutes: 150
