# The steps of .ci/run on several machines at once, and a short run of each fuzz target.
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
  test:
    uses: ./.github/workflows/make.yaml
    with:
      targets: test FULL=1
      user: runner
  make:
    name: ${{ matrix.targets }}
    strategy:
      fail-fast: false
      matrix:
        targets:
          - vet lint
          - race
          - fuzz fuzz-server FUZZTIME=2s SERVER_FUZZTIME=20s FUZZ_COVER=module
          - integration
          - page
          - smoke
    uses: ./.github/workflows/make.yaml
    with:
      targets: ${{ matrix.targets }}
