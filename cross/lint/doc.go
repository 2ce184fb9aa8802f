// Package lint contains tests that apply to the whole module. They check that imports follow ARCHITECTURE.md,
// that every package has a doc comment, that the docs have no broken links or unknown warning codes, that stored
// fields keep their names, and that the agent links neither test code nor cgo.
package lint
