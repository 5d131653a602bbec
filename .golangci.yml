version: "2"
run:
  build-tags: [integration]
linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable:
    - bodyclose
    - copyloopvar
    - errorlint
    - forbidigo
    - gocritic
    - misspell
    - revive
    - unconvert
    - unparam
    - usestdlibvars
  settings:
    errcheck:
      # Closing read-only resources, and writing to a client that may have disconnected.
      exclude-functions:
        - (io.Closer).Close
        - (*os.File).Close
        - (*os.Root).Close
        - (*io.PipeWriter).Close
        - (*github.com/fsnotify/fsnotify.Watcher).Close
        - (net.Conn).Close
        - (net.Listener).Close
        - (*google.golang.org/grpc.ClientConn).Close
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    forbidigo:
      forbid:
        - pattern: ^(require|assert)\.Eventually
          msg: use test/lib/wait, which prints its last observation
    revive:
      rules:
        - name: exported
        - name: package-comments
        - name: error-strings
        - name: receiver-naming
        - name: context-as-argument
        - name: var-naming
    staticcheck:
      checks: [all, -ST1000, "-QF*"] # QF: quick fixes for editors
  exclusions:
    generated: lax
    rules:
      - path: _test\.go
        linters: [errcheck, revive, unparam, bodyclose]
      # These measure times, with polling intervals of their own.
      - path: ^test/(long|clusters)/
        linters: [forbidigo]
