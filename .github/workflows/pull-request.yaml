# The steps of .ci/run, on several machines at once.
name: pull request
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  make:
    name: ${{ matrix.targets }}
    strategy:
      fail-fast: false
      matrix:
        targets:
          - test
          - vet lint
          - race
          - fuzz fuzz-server FUZZTIME=2s SERVER_FUZZTIME=20s FUZZ_COVER=module
          - e2e-packages
          - smoke
    uses: ./.github/workflows/make.yaml
    with:
      targets: ${{ matrix.targets }}
