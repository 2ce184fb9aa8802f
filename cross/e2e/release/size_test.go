//go:build e2e

package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// maxARMv6Bytes is just above the current size, so that growth is a decision. Before you raise it, see
// "Binary size" in cross/packaging/release/README.md.
const maxARMv6Bytes = 31_300_000

// unwanted are symbols that link much more than they seem to, with what to do instead.
var unwanted = map[string]string{
	"github.com/twmb/franz-go/pkg/kmsg.RequestForKey":  "it links every Kafka message; use kafka.Factory",
	"github.com/twmb/franz-go/pkg/kmsg.ResponseForKey": "it links every Kafka response; use the request's ResponseKind",
}

// TestBinarySize builds the binary of the armhf package, whose boards have the smallest disks.
func TestBinarySize(t *testing.T) {
	binary := filepath.Join(t.TempDir(), "cistern")
	build := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-ldflags=-s -w -dumpdep", "-o", binary, "./agent/cistern")
	build.Dir = root
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH=arm", "GOARM=6", "GOFLAGS=-buildvcs=false", "GOWORK=off", "GOEXPERIMENT=", "GOFIPS140=off")
	out, err := build.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%.4000s", build, err, out)
	}

	linked := parseLinkerGraph(string(out))
	if linked.users["main.main"] == "" {
		t.Fatalf("the output of -dumpdep has changed: main.main is not in\n%.1000s", out)
	}
	if lookup := linked.firstMethodLookup; lookup != "" {
		t.Fatalf("dead-code elimination is off for exported methods, because a function looks up methods with reflect:\n%s", linked.why(lookup))
	}
	for symbol, advice := range unwanted {
		if linked.users[symbol] != "" {
			t.Errorf("the binary has an unwanted function (%s):\n%s", advice, linked.why(symbol))
		}
	}

	info, err := os.Stat(binary)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("the binary for armv6 has %.1f MB", float64(info.Size())/1e6)
	if info.Size() > maxARMv6Bytes {
		t.Errorf("the binary has %d bytes, want at most %d", info.Size(), maxARMv6Bytes)
	}
}

// linkerGraph says why the linker kept each symbol.
type linkerGraph struct {
	users map[string]string // by symbol: the first symbol that referred to it

	// firstMethodLookup calls reflect's Method or MethodByName with a variable, or is "". From then on, the
	// linker keeps every exported method, so later lookups may only be a consequence.
	firstMethodLookup string
}

// parseLinkerGraph parses the output of -dumpdep, whose lines are "USER -> SYMBOL". Each name may be followed
// by flags.
func parseLinkerGraph(dump string) linkerGraph {
	const methodLookup = " <ReflectMethod>"
	g := linkerGraph{users: map[string]string{}}
	withoutFlags := strings.NewReplacer(methodLookup, "", " <UsedInIface>", "", "\n", "")
	for line := range strings.Lines(dump) {
		user, symbol, ok := strings.Cut(line, " -> ")
		if !ok {
			continue
		}
		name := withoutFlags.Replace(symbol)
		if g.users[name] == "" {
			g.users[name] = withoutFlags.Replace(user)
		}
		if g.firstMethodLookup == "" && strings.Contains(symbol, methodLookup) {
			g.firstMethodLookup = name
		}
	}
	return g
}

// why returns the chain of references that leads to a symbol, like a stack trace.
func (g linkerGraph) why(symbol string) string {
	var chain strings.Builder
	seen := map[string]bool{}
	for ; symbol != "" && !seen[symbol]; symbol = g.users[symbol] {
		seen[symbol] = true
		chain.WriteString("\t" + symbol + "\n")
	}
	return chain.String()
}
