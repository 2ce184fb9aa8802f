// Package release tests the source tree's version, the size of the binary, and the files that `make release`
// builds. See cross/packaging/release/README.md.
package release
