// Package lint has tests of the whole module. They check that imports follow ARCHITECTURE.md, that every
// package has a doc comment, that links lead somewhere, and that the agent links neither test code nor cgo.
package lint
