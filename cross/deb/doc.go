// Package deb tests the Debian packages in containers and emulators: installation, cards, updates and power cuts. The
// folder package has their units and scripts. cross/release/nfpm.yaml lists all their files.
package deb
