# The configuration of `make lint`: see https://golangci-lint.run.
version: "2"

run:
  build-tags: [e2e, verify, docs]
  allow-parallel-runners: true

linters:
  default: standard # errcheck, govet, ineffassign, staticcheck and unused
  enable: [misspell, nilnesserr, nolintlint]
  settings:
    misspell: {ignore-rules: [mosquitto]}
    nolintlint: {require-explanation: true, require-specific: true}
    staticcheck: {checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022]} # QF are refactorings for editors
  exclusions:
    presets: [std-error-handling]
    rules:
      - {linters: [errcheck], path: _test\.go}
      - {linters: [errcheck], path: agent/cli/, source: 'writeLine\('} # like fmt.Fprintf
      - {linters: [errcheck], text: "Set(Read|Write)?Deadline"} # it only fails on a closed connection, as the next read or write does

formatters:
  enable: [goimports]
  settings:
    goimports: {local-prefixes: [cistern]}

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
