// Package build has tests of the whole module. They check that imports follow ARCHITECTURE.md, that every
// package has a doc comment, and that the agent links neither test code nor cgo. Command and Source are shared by the
// tools that build packages and releases.
package build
