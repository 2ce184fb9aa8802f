# Looks for problems that appear without a change: known vulnerabilities, and faults that only new seeds reach.
# A failed run ends with the command that repeats it. See .github/CONTRIBUTING.md.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  govulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/setup-go@v5
        with: {go-version: "1.27.x", check-latest: true}
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./agent/cistern

  # Only that they still run, and that their records arrive exactly once. Their figures mean nothing here.
  benchmarks:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: {image: "golang:1.27-bookworm", options: --privileged --init --volume /dev:/dev}
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - run: git config --global --add safe.directory "$PWD"
      - run: make verify CHECKS=outage # also installs what the benchmarks need
      # The small board is skipped here: with cgroup v2 it needs systemd, which the container lacks.
      - run: for benchmark in '' -journal -drain -kafka -saturation; do make bench ARGS="$benchmark -quick"; done
      - run: make bench-peers ARGS=-quick

  explore:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container: {image: "golang:1.27-bookworm", options: --privileged --init --volume /dev:/dev}
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - run: git config --global --add safe.directory "$PWD"
      - run: make explore DURATION=4h
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: explore
          path: |
            build/checks/*.log
            **/testdata/fuzz
            /tmp/cistern-seed-*.log
