// Package release tests the version of the source tree, and the files that `make release` makes. See cross/packaging/release/README.md.
package release
