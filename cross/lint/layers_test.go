package lint

import (
	"slices"
	"strings"
	"testing"
)

// layers lists the module's top-level directories. A package may import packages from its own layer and from
// the layers before it in this list. ARCHITECTURE.md shows the same order:
//
//	cross ──▶ agent ──▶ bridge ──▶ segstore ──▶ gossip      agent ──▶ firmware
var layers = []string{"gossip", "segstore", "bridge", "agent", "cross"}

// isBase reports whether path is one of the helpers that every layer may import.
func isBase(path string) bool { return strings.HasPrefix(path, module+"/gossip/base/") }

// mayImport reports whether a package in layer from may import one in layer to.
func mayImport(from, to string) bool {
	if to == "firmware" {
		return from == "firmware" || from == "agent" || from == "cross"
	}
	if from == "firmware" {
		return false
	}
	return slices.Index(layers, to) <= slices.Index(layers, from)
}

// layer returns the layer of an import path, or "" if the package is not in this module.
func layer(path string) string {
	rest, ok := strings.CutPrefix(path, module+"/")
	if !ok {
		return ""
	}
	name, _, _ := strings.Cut(rest, "/")
	return name
}

// Tests in any layer may import gossip/base/await.
func TestImportsFollowArchitecture(t *testing.T) {
	for _, p := range modulePackages(t) {
		from := layer(p.ImportPath)
		if from != "firmware" && !slices.Contains(layers, from) {
			t.Errorf("%s is not in any of the directories %v", p.ImportPath, layers)
			continue
		}
		inTests := slices.Concat(p.TestImports, p.XTestImports)
		inTests = slices.DeleteFunc(inTests, func(path string) bool { return path == module+"/gossip/base/await" })
		for _, imported := range slices.Concat(p.Imports, inTests) {
			to := layer(imported)
			switch {
			case to == "" || isBase(imported):
			case isBase(p.ImportPath):
				t.Errorf("%s imports %s: a shared package must not import others of this module", p.ImportPath, imported)
			case !mayImport(from, to):
				t.Errorf("%s imports %s, which violates the layering in ARCHITECTURE.md", p.ImportPath, imported)
			}
		}
	}
}

// The agent's components depend on each other only through interfaces that they declare themselves. The
// compiler already prevents them from importing the agent.
func TestAgentComponentsDoNotImportEachOther(t *testing.T) {
	parts := []string{module + "/agent/site", module + "/agent/uplink", module + "/agent/bridges", module + "/agent/health", module + "/agent/rollout"}
	for _, p := range modulePackages(t) {
		for _, imported := range p.Imports {
			if slices.Contains(parts, p.ImportPath) && slices.Contains(parts, imported) {
				t.Errorf("%s imports %s: declare an interface, and connect the two in agent/open.go", p.ImportPath, imported)
			}
		}
	}
}

// A client of the admin API must not link any server or storage engine. Apart from gossip/base, agent/api may
// depend only on the packages listed here, directly or transitively. Each contains only plain data types or a
// small helper.
func TestAPIImportsOnlyLeaves(t *testing.T) {
	allowed := []string{
		"agent/config/configdata",
		"agent/host/privdrop",
		"bridge/auth/operator",
		"bridge/auth/userlist",
		"bridge/drain/preflight",
		"bridge/problem",
		"bridge/status",
		"firmware/hardware",
		"gossip/metadata",
		"gossip/sitestatus",
		"gossip/transport",
		"gossip/transport/sitekey",
		"segstore/storestatus",
	}
	imports := map[string][]string{}
	for _, p := range modulePackages(t) {
		imports[p.ImportPath] = p.Imports
	}
	reached := []string{module + "/agent/api"}
	if len(imports[reached[0]]) == 0 {
		t.Fatalf("there is no package %s", reached[0])
	}
	for i := 0; i < len(reached); i++ {
		for _, imported := range imports[reached[i]] {
			switch {
			case layer(imported) == "" || isBase(imported) || slices.Contains(reached, imported):
			case slices.Contains(allowed, strings.TrimPrefix(imported, module+"/")):
				reached = append(reached, imported)
			default:
				t.Errorf("%s imports %s, which clients of the admin API must not link: see go doc ./agent/api", reached[i], imported)
			}
		}
	}
}

func TestMayImport(t *testing.T) {
	for _, c := range []struct {
		from, to string
		want     bool
	}{
		{"cross", "agent", true},
		{"agent", "firmware", true},
		{"segstore", "gossip", true},
		{"segstore", "segstore", true},
		{"segstore", "bridge", false},
		{"gossip", "segstore", false},
		{"bridge", "firmware", false},
		{"firmware", "gossip", false},
		{"agent", "cross", false},
	} {
		if got := mayImport(c.from, c.to); got != c.want {
			t.Errorf("%s may import %s: got %v, want %v", c.from, c.to, got, c.want)
		}
	}
}

func TestEveryPackageHasDocComment(t *testing.T) {
	for _, p := range modulePackages(t) {
		if len(p.GoFiles) > 0 && strings.Count(p.Doc, " ") < 4 {
			t.Errorf("%s has no package comment: %q", p.ImportPath, p.Doc)
		}
	}
}
