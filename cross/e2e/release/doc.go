// Package release tests the source tree's version and the files that `make release` builds. See
// cross/packaging/release/README.md.
package release
