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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # for the previous release
          persist-credentials: false
      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        with:
          go-version: "1.27" # go.mod would select a fixed patch
          check-latest: true
          cache: false # root would own the files
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: "26"
      - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
      - run: sudo make tools
      - name: make ${{ inputs.targets }}
        env:
          ISTHMUS_STRICT: "1"
          AS: ${{ inputs.user }}
          TARGETS: ${{ inputs.targets }}
        run: xargs sudo --preserve-env --user "$AS" env "PATH=$PATH" make <<<"$TARGETS"
      - if: failure()
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: logs ${{ inputs.targets }}
          path: build/logs
          if-no-files-found: ignore
