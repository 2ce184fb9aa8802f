package lint

import (
	"slices"
	"strings"
	"testing"
)

const (
	mqttServer  = module + "/bridge/mqtt"
	kafkaBroker = module + "/bridge/kafka/broker"
)

// Code that the servers share belongs in bridge/auth, bridge/problem and bridge/record.
func TestOtherServersDoNotDependOnMQTTServer(t *testing.T) {
	for _, tree := range []string{"bridge/kafka", "agent/admin/basicauth"} {
		forbidDependency(t, tree, mqttServer)
	}
}

func TestAuthDependsOnNoServer(t *testing.T) {
	// bridge/kafka is the Kafka protocol server that the broker and the group coordinator are built on.
	servers := []string{mqttServer, module + "/bridge/kafka", kafkaBroker, module + "/bridge/kafka/group"}
	for _, tree := range []string{"bridge/auth", "bridge/problem"} {
		forbidDependency(t, tree, servers...)
	}
}

// forbidDependency fails the test if a package in or below the directory tree imports one of the forbidden
// packages, directly or transitively. Imports of test files don't count.
func forbidDependency(t *testing.T, tree string, forbidden ...string) {
	t.Helper()
	imports := map[string][]string{}
	var roots []string
	for _, p := range modulePackages(t) {
		imports[p.ImportPath] = p.Imports
		if strings.HasPrefix(p.ImportPath+"/", module+"/"+tree+"/") {
			roots = append(roots, p.ImportPath)
		}
	}
	if len(roots) == 0 {
		t.Fatalf("%s has no packages", tree)
	}
	for _, target := range forbidden {
		if _, ok := imports[target]; !ok {
			t.Fatalf("package %s does not exist", target)
		}
		for _, root := range roots {
			if chain := shortestImportChain(imports, root, target); chain != nil {
				t.Errorf("%s must not depend on %s: %s", root, target, strings.Join(chain, " -> "))
			}
		}
	}
}

// shortestImportChain returns the import paths that lead from one package to another, including both, or nil if
// there is no such chain.
func shortestImportChain(imports map[string][]string, from, to string) []string {
	seen := map[string]bool{from: true}
	for queue := [][]string{{from}}; len(queue) > 0; queue = queue[1:] {
		chain := queue[0]
		last := chain[len(chain)-1]
		if last == to {
			return chain
		}
		for _, next := range imports[last] {
			if !seen[next] {
				seen[next] = true
				queue = append(queue, append(slices.Clone(chain), next))
			}
		}
	}
	return nil
}

func TestShortestImportChain(t *testing.T) {
	imports := map[string][]string{"a": {"b", "c"}, "b": {"c"}, "c": {"d"}}
	if got, want := shortestImportChain(imports, "a", "d"), []string{"a", "c", "d"}; !slices.Equal(got, want) {
		t.Errorf("chain from a to d: got %v, want %v", got, want)
	}
	if got := shortestImportChain(imports, "c", "a"); got != nil {
		t.Errorf("chain from c to a: got %v, want none", got)
	}
}
