# The Debian package, for `make deb`, `make release` and SD cards alike. main.go sets the variables.
# Paths are relative to the repository's root. All files get the time in SOURCE_DATE_EPOCH.
name: cistern
version: ${VERSION}
arch: ${ARCH}
maintainer: The Cistern authors <cistern@localhost>
license: Apache-2.0
section: net
priority: optional
description: |
  store-and-forward MQTT broker that delivers to Kafka exactly once
  Devices publish over MQTT. Each message is acknowledged when it is on disk,
  and reaches Kafka or an MQTT broker, however long the
  uplink was down.
depends: [systemd]
scripts:
  postinstall: cross/packaging/deb/postinst
  preremove: cross/packaging/deb/prerm
  postremove: cross/packaging/deb/postrm
contents:
  - {src: "${PROGRAM}", expand: true, dst: /usr/bin/cistern, file_info: {mode: 0o755}}
  - {dst: /etc/cistern, type: dir, file_info: {mode: 0o750}}
  - {src: cross/packaging/deb/cistern.toml, dst: /etc/cistern/cistern.toml, type: config|noreplace, file_info: &text {mode: 0o644}}
  # The systemd tools of Debian 11 do not search /usr/lib.
  - {src: cross/packaging/deb/*.service, dst: /lib/systemd/system/, file_info: *text}
  - {src: cross/packaging/deb/*.path, dst: /lib/systemd/system/, file_info: *text}
  - {src: cross/packaging/deb/sysusers.conf, dst: /usr/lib/sysusers.d/cistern.conf, file_info: *text}
  - {src: cross/packaging/deb/sysctl.conf, dst: /usr/lib/sysctl.d/60-cistern.conf, file_info: *text}
  - {src: cross/packaging/deb/modules.conf, dst: /usr/lib/modules-load.d/cistern.conf, file_info: *text}
  - {src: build/documents/bash/cistern, dst: /usr/share/bash-completion/completions/cistern, file_info: *text}
  - {src: build/documents/fish/cistern.fish, dst: /usr/share/fish/vendor_completions.d/cistern.fish, file_info: *text}
  - {src: build/documents/zsh/_cistern, dst: /usr/share/zsh/vendor-completions/_cistern, file_info: *text}
  - {src: build/documents/man1/*, dst: /usr/share/man/man1/, file_info: *text}
  - {src: build/documents/man5/*, dst: /usr/share/man/man5/, file_info: *text}
  - {src: build/documents/licenses.txt, dst: /usr/share/doc/cistern/, file_info: *text}
  - {src: cross/packaging/deb/copyright, dst: /usr/share/doc/cistern/, file_info: *text}
  - {src: CHANGELOG.md, dst: /usr/share/doc/cistern/, file_info: *text}
  - {src: docs/*.md, dst: /usr/share/doc/cistern/docs/, file_info: *text}
  - {src: docs/concepts/*.md, dst: /usr/share/doc/cistern/docs/concepts/, file_info: *text}
  - {src: docs/example/upgrade.yaml, dst: /usr/share/doc/cistern/docs/example/, file_info: *text}
  - {src: docs/guides/*.md, dst: /usr/share/doc/cistern/docs/guides/, file_info: *text}
  - {src: docs/recipes/*.md, dst: /usr/share/doc/cistern/docs/recipes/, file_info: *text}
  - {src: docs/reference/*.md, dst: /usr/share/doc/cistern/docs/reference/, file_info: *text}
  - {src: docs/reference/openapi.yaml, dst: /usr/share/doc/cistern/docs/reference/openapi.yaml, file_info: *text}
  - {src: agent/config/sample.toml, dst: /usr/share/doc/cistern/examples/cistern.toml, file_info: *text}
  - {src: cross/card/acl, dst: /usr/share/doc/cistern/examples/, file_info: *text}
  - {src: cross/packaging/deb/gpio.conf, dst: /usr/share/doc/cistern/examples/, file_info: *text}
