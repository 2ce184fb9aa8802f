package overlay

import (
	"fmt"
	"go/version"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A Go that the edits don't fit is refused, since its runs would silently depend on chance.
func TestEditsThatDoNotFit(t *testing.T) {
	const want = "nothing in runtime/synctest.go matches"
	s := sources{standard: t.TempDir(), edited: map[string][]byte{}}
	if err := s.editStandardLibrary(); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

// installGo returns a directory with a stand-in for the go command, which knows only go env. Without a network, it can't
// switch to another toolchain.
func installGo(t *testing.T, release string, hasNetwork bool) string {
	const script = `#!/bin/sh
[ "$GOTOOLCHAIN" != local ] || GOTOOLCHAIN=%[1]s
[ "$GOTOOLCHAIN" = %[1]s ] || %[2]t || { echo 'toolchain not available' >&2; exit 1; }
echo "{\"GOVERSION\": \"$GOTOOLCHAIN\"}"
`
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "go"), fmt.Appendf(nil, script, release, hasNetwork), 0o700); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestFindGo(t *testing.T) {
	const newer = "go1.99.0"
	otherPatch := version.Lang(toolchain) + ".1"
	for name, c := range map[string]struct{ path, want string }{
		"installed":          {installGo(t, otherPatch, false), otherPatch},
		"behind a newer one": {installGo(t, newer, false) + ":" + installGo(t, otherPatch, false), otherPatch},
		"downloaded":         {installGo(t, newer, true), toolchain},
		"unavailable":        {installGo(t, newer, false), "toolchain not available"},
	} {
		t.Setenv("PATH", c.path)
		t.Setenv("GOTOOLCHAIN", newer)
		env, err := findGo(t.Context())
		if got := fmt.Sprint(env.GOVERSION, err); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
