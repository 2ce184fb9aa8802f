// Package deb tests the Debian packages in containers and emulators: installation, cards, updates and power cuts. The
// directory cross/packaging/deb has their units and scripts. cross/packaging/release/nfpm.yaml lists all their files.
package deb
