# Runs make as root, because the tests create namespaces and install Debian packages.
name: make
on:
  workflow_call:
    inputs:
      targets:
        type: string
        required: true
      timeout-minutes:
        type: number
        default: 60
permissions:
  contents: read
jobs:
  make:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.timeout-minutes }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # for the baselines
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false # root would own the files
      - uses: mamba-org/setup-micromamba@v2
      - name: make ${{ inputs.targets }}
        env:
          ISTHMUS_STRICT: "1"
          TARGETS: ${{ inputs.targets }}
        run: xargs sudo --preserve-env env "PATH=$PATH" make tools <<<"$TARGETS"
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs ${{ inputs.targets }}
          path: build/logs
          if-no-files-found: ignore
