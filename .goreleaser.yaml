# The files of a release. `make release` and `make deb` run GoReleaser with it: see cross/release/README.md.
# They set TARGETS to the ids of the builds, with "images" for the container images. They also set the version, the commit
# and its time, since GoReleaser ignores a repository without a remote.
version: 2
project_name: cistern
dist: build/goreleaser

# A release must not depend on the settings of the computer that builds it.
env: [CGO_ENABLED=0, GOFLAGS=-buildvcs=false, GOWORK=off, GOEXPERIMENT=, GOFIPS140=off]

snapshot:
  version_template: "{{ .Env.VERSION }}"

before:
  hooks:
    - cross/release/documents {{ .Version }} build/documents

builds:
  # armhf means ARMv7 in Debian, and ARMv6 on Raspberry Pi OS. Programs for ARMv6 run on both.
  - &build
    id: armhf
    targets: [linux_arm_6]
    skip: '{{ not (contains .Env.TARGETS "armhf") }}'
    main: ./agent/cistern
    flags: [-trimpath]
    ldflags: ["-s -w -X main.version={{ .Version }} -X main.commit={{ .Env.COMMIT }}"]
    mod_timestamp: "{{ .Env.SOURCE_DATE_EPOCH }}"
  - <<: *build
    id: armv7
    targets: [linux_arm_7]
    skip: '{{ not (contains .Env.TARGETS "armv7") }}'
    hooks: &image
      post: >-
        {{ if contains .Env.TARGETS "images" }}cross/release/image{{ else }}true{{ end }}
        "{{ .Path }}" linux/{{ .Arch }}{{ with .Arm }}/v{{ . }}{{ end }} {{ .Version }}
        build/goreleaser/cistern_{{ .Version }}_image_{{ .Arch }}{{ with .Arm }}v{{ . }}{{ end }}.tar.gz
  - {<<: *build, id: arm64, targets: [linux_arm64_v8.0], skip: '{{ not (contains .Env.TARGETS "arm64") }}', hooks: *image}
  # With linux_amd64_v1 the package gets a wrong Architecture-Variant (GoReleaser's issue 6764). Go's default is v1.
  - {<<: *build, id: amd64, targets: [linux_amd64_], skip: '{{ not (contains .Env.TARGETS "amd64") }}', hooks: *image}
  # The commands for operators. A gateway needs Linux.
  - {<<: *build, id: desk, targets: [darwin_arm64_v8.0, windows_amd64_v1], skip: '{{ not (contains .Env.TARGETS "desk") }}'}

archives:
  - name_template: "cistern_{{ .Version }}_{{ .Os }}_{{ .Arch }}{{ with .Arm }}v{{ . }}{{ end }}"
    format_overrides: [{goos: windows, formats: [zip]}]
    builds_info: &root {owner: root, group: root, mtime: &date "{{ .Env.COMMIT_DATE }}"}
    files:
      - {src: README.md, info: *root}
      - {src: CHANGELOG.md, info: *root}
      - {src: build/documents/licences.txt, strip_parent: true, info: *root}

nfpms:
  - ids: [armhf, arm64, amd64]
    formats: [deb]
    file_name_template: "cistern_{{ .Version }}_{{ if .Arm }}armhf{{ else }}{{ .Arch }}{{ end }}"
    maintainer: The Cistern authors <cistern@localhost>
    license: Apache-2.0
    section: net
    priority: optional
    description: |
      Keeps MQTT messages on flash until they are at the centre
      Devices publish over MQTT, each message is confirmed when it is on flash, and
      everything reaches a central Kafka or MQTT cluster, however long the uplink
      was down.
    dependencies: [systemd]
    mtime: *date
    deb: {compression: xz} # the dpkg of Debian 11 does not support zstd
    scripts:
      postinstall: cross/deb/package/postinst
      preremove: cross/deb/package/prerm
      postremove: cross/deb/package/postrm
    contents:
      - {dst: /etc/cistern, type: dir, file_info: {mode: 0o750, mtime: *date}}
      - {src: cross/deb/package/cistern.toml, dst: /etc/cistern/cistern.toml, type: config|noreplace, file_info: &text {mode: 0o644, mtime: *date}}
      - {src: cross/deb/package/slot-shared.conf, dst: /etc/rpi-image-gen/slot-shared.d/cistern.conf, file_info: *text}
      # The systemd tools of Debian 11 do not search /usr/lib.
      - {src: cross/deb/package/*.service, dst: /lib/systemd/system/, file_info: *text}
      - {src: cross/deb/package/*.path, dst: /lib/systemd/system/, file_info: *text}
      - {src: cross/deb/package/update, dst: /usr/lib/cistern/update, file_info: {mode: 0o755, mtime: *date}}
      - {src: cross/deb/package/sysusers.conf, dst: /usr/lib/sysusers.d/cistern.conf, file_info: *text}
      - {src: cross/deb/package/sysctl.conf, dst: /usr/lib/sysctl.d/60-cistern.conf, file_info: *text}
      - {src: build/documents/bash/cistern, dst: /usr/share/bash-completion/completions/cistern, file_info: *text}
      - {src: build/documents/fish/cistern.fish, dst: /usr/share/fish/vendor_completions.d/cistern.fish, file_info: *text}
      - {src: build/documents/zsh/_cistern, dst: /usr/share/zsh/vendor-completions/_cistern, file_info: *text}
      - {src: build/documents/man1/*, dst: /usr/share/man/man1/, file_info: *text}
      - {src: build/documents/man5/*, dst: /usr/share/man/man5/, file_info: *text}
      - {src: build/documents/licences.txt, dst: /usr/share/doc/cistern/, file_info: *text}
      - {src: cross/deb/package/copyright, dst: /usr/share/doc/cistern/, file_info: *text}
      - {src: CHANGELOG.md, dst: /usr/share/doc/cistern/, file_info: *text}
      - {src: docs/*.md, dst: /usr/share/doc/cistern/docs/, file_info: *text}
      - {src: agent/config/sample.toml, dst: /usr/share/doc/cistern/examples/cistern.toml, file_info: *text}
      - {src: cross/deb/package/gpio.conf, dst: /usr/share/doc/cistern/examples/, file_info: *text}

sboms:
  - artifacts: binary
    cmd: cyclonedx-gomod
    args: [bin, -json, -std, -noserial, -notimestamp, -version, "v{{ .Version }}", -output, $document, $artifact]
    env: ["GOOS={{ .Os }}", "GOARCH={{ .Arch }}"]
    documents: ["cistern_{{ .Version }}_{{ .Os }}_{{ .Arch }}{{ with .Arm }}v{{ . }}{{ end }}.cdx.json"]

checksum:
  name_template: SHA256SUMS
  extra_files: [{glob: &images '{{ if contains .Env.TARGETS "images" }}build/goreleaser/*_image_*{{ end }}'}]

signs:
  - artifacts: checksum
    cmd: ssh-keygen
    args: [-Y, sign, -n, file, -f, "{{ .Env.RELEASE_KEY }}", $artifact]

release:
  draft: true # a maintainer reads it, and publishes it
  extra_files: [{glob: *images}, {glob: build/allowed_signers}]
