version: "2"

run:
  timeout: 30m
  build-tags: [long]

linters:
  default: none
  enable:
    - copyloopvar # loop variables that need no copy any more
    - durationcheck # a duration times a duration
    - errcheck # errors that nothing looks at; `_ =` says that one is ignored on purpose
    - errorlint # == and type assertions on wrapped errors
    - govet
    - ineffassign
    - makezero # append to a slice made with a length
    - misspell
    - predeclared # names that hide Go's own
    - staticcheck
    - unconvert
    - unused
    - usetesting # contexts and directories that tests have for the asking
    - wsl_v5 # blank lines between the steps of a function; `make fmt` adds them
  settings:
    errcheck:
      exclude-functions:
        # A client that has gone away needs no answer.
        - (net/http.ResponseWriter).Write
        # Deadlines fail only on closed connections, and the next read or write reports that.
        - (net.Conn).SetDeadline
        - (net.Conn).SetReadDeadline
        - (net.Conn).SetWriteDeadline
    errorlint:
      errorf: false
    staticcheck:
      # S1005 forbids `_ = <-errs`, which errcheck demands.
      checks: ["all", "-S1005", "-ST1000", "-ST1003", "-ST1005", "-ST1020", "-ST1021", "-ST1022", "-QF1001", "-QF1008", "-QF1011"]
    wsl_v5:
      default: none
      enable: [if, for, range, switch, select, type-switch, after-block, return, err]
      allow-whole-block: true
      cuddle-max-statements: 3
  exclusions:
    presets:
      - std-error-handling # Close, Flush, Remove and printing
    rules:
      - path: _test\.go
        linters: [errorlint] # a test may say which error it wants, exactly

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

formatters:
  enable: [gofmt, golines]
  settings:
    golines:
      max-len: 120
      tab-len: 4
      reformat-tags: false
