// Package overlay builds a test binary in which a seed makes every choice that Go's runtime leaves to chance. A test
// that runs in one testing/synctest bubble and does no real I/O then repeats exactly, on a busy host too.
//
// It passes edited copies of a few files of the standard library to go test -overlay. Neither the installed Go nor the
// code under test is changed. Virtual time also passes while a goroutine waits for a mutex, unlike in an ordinary bubble.
//
// A run is fixed by the seed, the code, the Go version and GOARCH. Even a new log line changes it, because a logger takes
// a mutex; println does not. A goroutine that never blocks also stops -test.timeout, so the caller needs its own limit.
package overlay

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"go/version"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// supportedGo is the release that the edits were written for. They name private parts of its runtime.
const supportedGo = "go1.26"

// The files that are added to the standard library.
var (
	//go:embed testdata/runtime.go
	runtimeFile []byte
	//go:embed testdata/maps.go
	mapsFile []byte
)

// edit replaces a regular expression in the files below GOROOT/src that match a glob. It keeps their line numbers.
type edit struct{ glob, pattern, replacement string }

// prepend returns the edit that inserts a statement at the start of a function.
func prepend(file, function, statement string) edit {
	return edit{file, `(?m)^func ` + regexp.QuoteMeta(function) + `\(.*\{$`, "$0 " + statement + ";"}
}

var edits = []edit{
	prepend("runtime/synctest.go", "synctestRun", "simStart()"),

	// The hash functions get the same keys in each process, and never see an address.
	prepend("runtime/rand.go", "bootstrapRand", "return simNext(&simBootstrap)"),
	{"internal/runtime/maps/*.go", `\b(\w+)\.Hasher\(`, "simHash($1, "},

	// The seed drives map order, math/rand, select, and the order of timers that are due at the same instant.
	prepend("runtime/rand.go", "rand", "if getg().bubble != nil { return simRand() }"),
	{"runtime/select.go", `\bcheaprandn\(`, "simRandN("},
	{"runtime/time.go", `\bcheaprand\(\)`, "uint32(simRand())"},

	// Real time decides nothing: there are no time slices, and a mutex never enters starvation mode.
	prepend("runtime/proc.go", "retake", "return 0"),
	prepend("runtime/sema.go", "internal_sync_nanotime", "return 1"),

	// That alone would try too few interleavings, so the seed decides who runs next and who yields before a Lock.
	prepend("runtime/proc.go", "runqput", "next = next && simRunsNext(gp)"),
	{"sync/mutex.go", `(?m)^package sync$`, `$0; import "runtime"`},
	prepend("sync/mutex.go", "(m *Mutex) Lock", "runtime.SimYield()"),
}

// active is set by the linker in a binary from [Build].
var active string

// IsActive reports whether this binary was made by [Build].
func IsActive() bool { return active != "" }

// Env returns the whole environment with which a binary from [Build] must run. Each seed needs a process of its own.
func Env(seed uint64) []string {
	return []string{
		fmt.Sprint("SCHEDULER_SEED=", seed),
		"GOMAXPROCS=1",
		"GOGC=off",
		"GODEBUG=cpu.aes=off", // processors with and without AES instructions would hash differently
		"TZ=UTC",
	}
}

// Build compiles the tests of a package, and returns the path of the binary. It writes to the empty directory dir. The
// first build takes minutes, since every package depends on the runtime. It fails if the Go in PATH is not supported.
func Build(ctx context.Context, pkg, dir string) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "env", "GOVERSION", "GOROOT").Output()
	if err != nil {
		return "", fmt.Errorf("go env: %w", err)
	}
	goVersion, installed, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")

	// Go refuses to overlay files in the module cache, which is where it keeps the toolchains that it downloads.
	goroot := filepath.Join(dir, "go")
	if err := os.Symlink(installed, goroot); err != nil {
		return "", err
	}
	files, err := editedFiles(goVersion, filepath.Join(goroot, "src"))
	if err != nil {
		return "", fmt.Errorf("seeds can't be replayed with %s: %w. Set GOTOOLCHAIN=%s.0, or update the edits in cross/sim/overlay", goVersion, err, supportedGo)
	}
	index, err := write(files, dir)
	if err != nil {
		return "", err
	}

	binary := filepath.Join(dir, "seeded.test") // package invariant recognizes a test by this suffix
	build := exec.CommandContext(ctx, filepath.Join(goroot, "bin", "go"), "test", "-c", "-vet=off", "-overlay", index,
		"-ldflags=-X cistern/cross/sim/overlay.active=yes", "-o", binary, pkg)
	build.Env = append(os.Environ(), "GOROOT="+goroot, "GOTOOLCHAIN=local", "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("compiling %s with the overlay: %w\n%s", pkg, err, out)
	}
	return binary, nil
}

// editedFiles returns the new contents of the files below src, by path.
func editedFiles(goVersion, src string) (map[string][]byte, error) {
	if version.Lang(goVersion) != supportedGo {
		return nil, fmt.Errorf("only %s is supported", supportedGo)
	}
	files := map[string][]byte{
		filepath.Join(src, "runtime/sim.go"):               runtimeFile,
		filepath.Join(src, "internal/runtime/maps/sim.go"): mapsFile,
	}
	for _, e := range edits {
		if err := e.apply(files, src); err != nil {
			return nil, err
		}
	}
	return files, nil
}

func (e edit) apply(files map[string][]byte, src string) error {
	paths, err := filepath.Glob(filepath.Join(src, e.glob))
	if err != nil {
		return err
	}
	pattern := regexp.MustCompile(e.pattern)
	found := false
	for _, path := range paths {
		text, isEdited := files[path]
		if !isEdited {
			if text, err = os.ReadFile(path); err != nil {
				return err
			}
		}
		if pattern.Match(text) {
			files[path] = pattern.ReplaceAll(text, []byte(e.replacement))
			found = true
		}
	}
	if !found {
		return fmt.Errorf("nothing in %s matches %s", e.glob, e.pattern)
	}
	return nil
}

// write stores the files in dir, and returns the argument for -overlay.
func write(files map[string][]byte, dir string) (string, error) {
	replace := map[string]string{}
	for path, text := range files {
		edited := filepath.Join(dir, fmt.Sprint(len(replace), "-", filepath.Base(path)))
		if err := os.WriteFile(edited, text, 0o644); err != nil {
			return "", err
		}
		replace[path] = edited
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	index := filepath.Join(dir, "overlay.json")
	return index, os.WriteFile(index, text, 0o644)
}
