# The files of a release: see cross/packaging/release/README.md. `make release` runs GoReleaser with it, and sets Go's environment.
# It also sets the version, the commit and its time, since GoReleaser ignores a repository without a remote. The Debian
# packages and build/documents exist by then.
version: 2
project_name: cistern
dist: build/goreleaser

snapshot:
  version_template: "{{ .Env.VERSION }}"

builds:
  - &build
    id: armv6
    targets: [linux_arm_6]
    main: ./agent/cistern
    flags: [-trimpath]
    ldflags: ["-s -w -X cistern/agent/cli.version={{ .Version }} -X cistern/agent/cli.commit={{ .Env.COMMIT }}"]
    mod_timestamp: "{{ .Env.SOURCE_DATE_EPOCH }}"
  - <<: *build
    id: armv7
    targets: [linux_arm_7]
    hooks:
      post:
        - &image >-
          cross/packaging/release/image "{{ .Path }}" linux/{{ .Arch }}{{ with .Arm }}/v{{ . }}{{ end }} {{ .Version }}
          build/goreleaser/cistern_{{ .Version }}_image_{{ .Arch }}{{ with .Arm }}v{{ . }}{{ end }}.tar.gz
  - {<<: *build, id: 64-bit, targets: [linux_arm64_v8.0, linux_amd64_v1], hooks: {post: [*image]}}
  # The commands for operators. A gateway needs Linux.
  - {<<: *build, id: workstation, targets: [darwin_arm64_v8.0, windows_amd64_v1]}

archives:
  - name_template: "cistern_{{ .Version }}_{{ .Os }}_{{ .Arch }}{{ with .Arm }}v{{ . }}{{ end }}"
    format_overrides: [{goos: windows, formats: [zip]}]
    builds_info: &root {owner: root, group: root, mtime: "{{ .Env.COMMIT_DATE }}"}
    files:
      - {src: README.md, info: *root}
      - {src: CHANGELOG.md, info: *root}
      - {src: build/documents/licenses.txt, strip_parent: true, info: *root}

sboms:
  - artifacts: binary
    cmd: cyclonedx-gomod
    args: [bin, -json, -std, -noserial, -notimestamp, -version, "v{{ .Version }}", -output, $document, $artifact]
    env: ["GOOS={{ .Os }}", "GOARCH={{ .Arch }}"]
    documents: ["cistern_{{ .Version }}_{{ .Os }}_{{ .Arch }}{{ with .Arm }}v{{ . }}{{ end }}.cdx.json"]

checksum:
  name_template: SHA256SUMS
  extra_files: [&debs {glob: build/release-debs/*.deb}, &images {glob: build/goreleaser/*_image_*}]

signs:
  - artifacts: checksum
    cmd: ssh-keygen
    args: [-Y, sign, -n, file, -f, "{{ .Env.RELEASE_KEY }}", $artifact]

release:
  draft: true # a maintainer reads it, and publishes it
  extra_files: [*debs, *images, {glob: build/allowed_signers}]
