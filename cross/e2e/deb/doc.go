// Package deb tests the Debian packages in containers and emulators: installation, SD card provisioning,
// upgrades and power cuts. The packages' units and scripts are in cross/packaging/deb, and
// cross/packaging/makedeb/nfpm.yaml lists all their files.
package deb
