# Runs make, by default as root, because most tests create namespaces or install programs.
name: make
on:
  workflow_call:
    inputs:
      targets:
        type: string
        required: true
      user:
        type: string
        default: root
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
          go-version: "1.26" # go.mod would select its oldest allowed patch
          check-latest: true
          cache: false # root would own the files
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo make tools
      - name: make ${{ inputs.targets }}
        env:
          ISTHMUS_STRICT: "1"
          AS: ${{ inputs.user }}
          TARGETS: ${{ inputs.targets }}
        run: xargs sudo --preserve-env --user "$AS" env "PATH=$PATH" make <<<"$TARGETS"
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs ${{ inputs.targets }}
          path: build/logs
          if-no-files-found: ignore
