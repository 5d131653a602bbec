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
    env:
      GOCACHE: /home/runner/.cache/go-build # for root too
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # for the previous release
          persist-credentials: false
      - id: go
        uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        with:
          go-version: "1.27" # go.mod would select a fixed patch
          check-latest: true
          cache: false # all jobs would share one key, and so get the cache of the job that compiles least
      - id: cache
        uses: actions/cache/restore@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        env:
          PREFIX: go-${{ steps.go.outputs.go-version }}-${{ hashFiles('**/*.sum', 'test/tools/programs.mk', 'test/repo/release/previous.txt') }}
        with:
          path: ${{ env.GOCACHE }}
          key: ${{ env.PREFIX }}-${{ inputs.targets }}
          restore-keys: ${{ env.PREFIX }}-integration # for the targets that no push runs
      - name: Keep Go from deleting restored entries that are older than five days
        if: steps.cache.outputs.cache-matched-key
        run: find "$GOCACHE" -exec touch {} +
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
      # Only pushes to main save caches: all branches can read those, and the repository's quota has no room for more.
      - id: chown
        if: github.event_name == 'push' && github.ref == 'refs/heads/main' && steps.cache.outputs.cache-hit != 'true'
        run: sudo chown -R runner "$GOCACHE"
      - if: steps.chown.outcome == 'success'
        uses: actions/cache/save@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        with:
          path: ${{ env.GOCACHE }}
          key: ${{ steps.cache.outputs.cache-primary-key }}
      - if: failure()
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: logs ${{ inputs.targets }}
          path: build/logs
          if-no-files-found: ignore
