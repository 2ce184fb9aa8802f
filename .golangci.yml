# See https://golangci-lint.run. `make lint` runs it.
version: "2"

run:
  build-tags: [e2e, verify, docs]

linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable: [durationcheck, errorlint, misspell, nilnesserr, nolintlint]
  settings:
    misspell: {locale: US}
  exclusions:
    presets: [std-error-handling]
    rules:
      - {path: _test\.go, linters: [errcheck]}

formatters:
  enable: [goimports]
  settings:
    goimports: {local-prefixes: [cistern]}

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
