package build

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

func TestLinkerFlagsAreThoseOfMakeBuild(t *testing.T) {
	s := Source{Version: "v1.2.3", Commit: "abcdef"}
	out, err := Run(t.Context(), "../..", nil, "make", "-n", "build", "VERSION="+s.Version, "COMMIT="+s.Commit)
	if err != nil {
		t.Fatal(err)
	}
	if commands := strings.ReplaceAll(out, "'", ""); !strings.Contains(commands, " -ldflags="+s.linkerFlags()+" ") {
		t.Errorf("linker flags of a release: %q; make build runs: %s", s.linkerFlags(), commands)
	}
}

func TestFindSource(t *testing.T) {
	t.Setenv("SOURCE_DATE_EPOCH", "1700000000")
	t.Setenv("GIT_DIR", t.TempDir())
	s, err := FindSource(t.Context(), "v9")
	if root, _ := filepath.Abs("../.."); err != nil || s != (Source{root, "v9", "unknown", 1700000000}) {
		t.Errorf("outside of git: got %+v, %v, want v9, an unknown commit, and the time of SOURCE_DATE_EPOCH", s, err)
	}
	t.Setenv("SOURCE_DATE_EPOCH", "yesterday")
	if _, err := FindSource(t.Context(), ""); err == nil || !strings.Contains(err.Error(), "yesterday") {
		t.Errorf("got %v, want an error about \"yesterday\"", err)
	}
}

// A fake go command writes its settings into the file that it should build.
func TestBuildIgnoresEnvironment(t *testing.T) {
	compiler, err := exec.LookPath("go")
	if err != nil {
		t.Fatal(err)
	}
	fakeGo := t.TempDir()
	script := "#!/bin/sh\nwhile [ \"$1\" != -o ]; do shift; done\nexec '" + compiler + "' env GOOS GOARCH GOFLAGS >\"$2\"\n"
	if err := os.WriteFile(filepath.Join(fakeGo, "go"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	for key, value := range map[string]string{
		"PATH": fakeGo + ":" + os.Getenv("PATH"), "GOFLAGS": "-tags=leak", "GOOS": "plan9", "GOARCH": "mips",
	} {
		t.Setenv(key, value)
	}
	s := Source{Root: t.TempDir(), Version: "v1", Commit: "abc"}
	for want, env := range map[string][]string{"linux\narm64": {"GOOS=linux", "GOARCH=arm64"}, runtime.GOOS + "\n" + runtime.GOARCH: nil} {
		path := filepath.Join(s.Root, "program")
		if err := s.Build(t.Context(), env, path, Agent); err != nil {
			t.Fatal(err)
		}
		if got, _ := os.ReadFile(path); string(got) != want+"\n-buildvcs=false\n" {
			t.Errorf("built with %q, want %q and no other flags", got, want)
		}
	}
}
