// Package release tests the version of the source tree, and the files that `make release` makes. See README.md.
package release
