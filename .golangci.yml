# A short list, each linter with its reason. make lint runs it, pinned in .ci/tools.
version: "2"

linters:
  default: none
  enable:
    - govet       # mistakes that the compiler accepts
    - staticcheck # bugs and dead code, with few false alarms
    - unused      # code without a caller cannot be maintained
    - ineffassign # a value computed for nothing is usually a bug
    - errcheck    # an error that nobody looked at fails open
    - errorlint   # errors are matched with errors.Is and errors.AsType, never by ==
    - bodyclose   # a leaked body is a leaked connection
    - bidichk     # source that reads as something else
    - depguard    # the packages that must not come in
  settings:
    govet:
      enable: [nilness, unusedwrite]
    errcheck:
      exclude-functions:
        # Closing a file that was only read, or that has failed.
        - (io.Closer).Close
        - (*os.File).Close
        - (net.Listener).Close
        - (net.Conn).Close
        - (net.Conn).SetDeadline
        - (net.Conn).SetReadDeadline
        - (net.Conn).SetWriteDeadline
        - (*net/http.Server).Close
        - os.Remove
        - (*go.etcd.io/bbolt.Tx).Rollback
        # Their errors come out of Flush, or never.
        - (*bufio.Writer).Write
        - (*bufio.Writer).WriteByte
        - (*bufio.Writer).WriteString
        - io.WriteString
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    errorlint:
      errorf: false # %v hides, on purpose, causes that are not part of an error's contract
    staticcheck:
      checks: [all, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -QF1001]
    depguard:
      rules:
        all:
          deny:
            - pkg: math/rand$
              desc: use crypto/rand, or math/rand/v2 where it is no secret
            - pkg: io/ioutil
              desc: deprecated
  exclusions:
    presets: [std-error-handling]
    rules:
      - path: _test\.go
        linters: [errcheck, bodyclose, errorlint]
      - linters: [errorlint]
        source: io\.EOF # readers return it as it is

formatters:
  enable:
    - gofmt

run:
  build-tags: [clients, chaos]
  timeout: 10m
