# The suites that are too slow for a pull request. The Makefile lists them in NIGHTLY.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      targets: ${{ steps.list.outputs.targets }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - id: list
        shell: bash # with pipefail
        run: make --silent nightly-targets | jq --null-input --raw-input --raw-output '"targets=\([inputs])"' >>"$GITHUB_OUTPUT"
  make:
    name: ${{ matrix.targets }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        targets: ${{ fromJSON(needs.list.outputs.targets) }}
    uses: ./.github/workflows/make.yaml
    with:
      targets: ${{ matrix.targets }}
      timeout-minutes: 360 # GitHub's limit, for the soak tests
