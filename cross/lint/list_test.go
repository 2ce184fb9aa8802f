package lint

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
)

const module = "cistern"

// pkg is a package in the output of `go list -json`.
type pkg struct {
	ImportPath   string
	Doc          string
	Standard     bool
	CgoFiles     []string
	Imports      []string
	TestImports  []string
	XTestImports []string
	GoFiles      []string
}

// fields lists the fields of pkg. go list is faster when it prints only these.
const fields = "ImportPath,Doc,Standard,CgoFiles,Imports,TestImports,XTestImports,GoFiles"

var (
	linked   = sync.OnceValues(func() ([]pkg, error) { return list("-deps", module+"/agent/cistern") })
	inModule = sync.OnceValues(func() ([]pkg, error) { return list("./...") })
)

// agentPackages returns all packages that the agent links, including the standard library's.
func agentPackages(t *testing.T) []pkg { return packages(t, linked) }

// modulePackages returns all packages of this module.
func modulePackages(t *testing.T) []pkg { return packages(t, inModule) }

func packages(t *testing.T, list func() ([]pkg, error)) []pkg {
	t.Helper()
	all, err := list()
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// list runs go list. cgo is enabled, so that CgoFiles is set for packages that use it.
func list(args ...string) ([]pkg, error) {
	command := exec.Command("go", append([]string{"list", "-json=" + fields}, args...)...)
	command.Dir = "../.."
	command.Env = append(os.Environ(), "CGO_ENABLED=1")
	var stderr strings.Builder
	command.Stderr = &stderr
	out, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("go list %v: %w\n%s", args, err, stderr.String())
	}
	var all []pkg
	for d := json.NewDecoder(bytes.NewReader(out)); ; {
		var p pkg
		if err := d.Decode(&p); errors.Is(err, io.EOF) {
			return all, nil
		} else if err != nil {
			return nil, err
		}
		all = append(all, p)
	}
}
