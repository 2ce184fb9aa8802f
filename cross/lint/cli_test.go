package lint

import (
	"slices"
	"strings"
	"testing"
)

const (
	cliPackage  = module + "/agent/cli"
	mainPackage = module + "/agent/cistern"
)

// allImports returns the imports of a package and of its tests.
func allImports(p pkg) []string { return slices.Concat(p.Imports, p.TestImports, p.XTestImports) }

func TestOnlyCLIImportsCobra(t *testing.T) {
	for _, p := range modulePackages(t) {
		for _, imported := range allImports(p) {
			isFlagParser := strings.HasPrefix(imported, "github.com/spf13/cobra") || strings.HasPrefix(imported, "github.com/spf13/pflag")
			if isFlagParser && p.ImportPath != cliPackage {
				t.Errorf("%s imports %s: only %s parses the command line", p.ImportPath, imported, cliPackage)
			}
		}
	}
}

func TestOnlyMainImportsCLI(t *testing.T) {
	for _, p := range modulePackages(t) {
		allowed := p.ImportPath == mainPackage || p.ImportPath == cliPackage // the latter for its external tests
		if !allowed && slices.Contains(allImports(p), cliPackage) {
			t.Errorf("%s imports %s: move the shared code into a package of its own", p.ImportPath, cliPackage)
		}
	}
}

func TestMainImportsOnlyCLI(t *testing.T) {
	var got []string
	for _, p := range modulePackages(t) {
		if p.ImportPath == mainPackage {
			got = slices.DeleteFunc(slices.Clone(p.Imports), func(path string) bool { return layer(path) == "" })
		}
	}
	if want := []string{cliPackage}; !slices.Equal(got, want) {
		t.Errorf("%s imports %v of this module, want %v", mainPackage, got, want)
	}
}
