version: 2

updates:
  - package-ecosystem: gomod
    directories: [/, /cross/bench/peers, /cross/compat/clients/programs, /cross/e2e/monitoring, /cross/e2e/webui, /cross/internal/vm/kernel]
    schedule: {interval: weekly}
    commit-message: {prefix: go.mod}
    groups:
      # Most nested modules import the main module, so their versions have to move together.
      go: {patterns: ["*"], update-types: [minor, patch]}
    ignore:
      # 2.12 does not compile for 32-bit processors.
      - {dependency-name: github.com/hanwen/go-fuse/v2, versions: ["2.12.x"]}

  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
    commit-message: {prefix: .github}
    groups:
      actions: {patterns: ["*"]}
