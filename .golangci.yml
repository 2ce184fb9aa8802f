# The configuration of `make lint`: see https://golangci-lint.run.
version: "2"

run:
  build-tags: [e2e, verify, docs]
  allow-parallel-runners: true

linters:
  default: standard # errcheck, govet, ineffassign, staticcheck and unused
  enable: [misspell, musttag, nilnesserr, nolintlint]
  settings:
    misspell: {ignore-rules: [mosquitto]}
    musttag: # it knows encoding/json, but not msgpack or the functions that pass on an `any`
      functions:
        - {name: github.com/vmihailenco/msgpack/v5.Marshal, tag: msgpack, arg-pos: 0}
        - {name: github.com/vmihailenco/msgpack/v5.Unmarshal, tag: msgpack, arg-pos: 1}
        - {name: (*github.com/vmihailenco/msgpack/v5.Encoder).Encode, tag: msgpack, arg-pos: 0}
        - {name: cistern/bridge/downlink.encode, tag: msgpack, arg-pos: 0}
        - {name: cistern/bridge/mqtt/session.encode, tag: msgpack, arg-pos: 0}
        - {name: cistern/gossip/quorum.encode, tag: msgpack, arg-pos: 1}
        - {name: cistern/gossip/quorum.readFrame, tag: msgpack, arg-pos: 1}
        - {name: cistern/gossip/base/atomicfile.WriteJSON, tag: json, arg-pos: 1}
        - {name: (*cistern/agent/install/service.Service).SaveBackup, tag: json, arg-pos: 1}
    nolintlint: {require-explanation: true, require-specific: true}
    staticcheck: {checks: [all, -QF*, -ST1000, -ST1003, -ST1020, -ST1021, -ST1022]} # QF are refactorings for editors
  exclusions:
    presets: [std-error-handling]
    rules:
      - {linters: [errcheck, musttag], path: _test\.go}
      - {linters: [musttag], path: ^cross/} # test tools store nothing that lasts
      - {linters: [errcheck], path: agent/cli/, source: 'writeLine\('} # like fmt.Fprintf
      - {linters: [errcheck], text: "Set(Read|Write)?Deadline"} # it only fails on a closed connection, as the next read or write does

formatters:
  enable: [goimports]
  settings:
    goimports: {local-prefixes: [cistern]}

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
