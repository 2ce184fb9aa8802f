//go:build deb

package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"cistern/cross/rig"
	"cistern/cross/rig/rigtest"
)

// The versions that are installed and upgraded to.
const (
	older = "v1.0.0"
	newer = "v1.1.0-2-g0123abc"
	// newerDebian is the newer version in Debian's format.
	newerDebian = "1.1.0+2+g0123abc"
)

var (
	programs rig.Programs // for this computer
	boots    atomic.Int64 // of containers

	debsFolder string
	debsMu     sync.Mutex // held while a package is made
)

func TestMain(m *testing.M) {
	rigtest.Main(m, func(ctx context.Context, dir string) (err error) {
		debsFolder = dir
		programs, err = rig.BuildPrograms(ctx, dir)
		return err
	}, nil)
}

// debFile returns the path of a package. It makes each package once.
func debFile(t *testing.T, version, arch string) string {
	t.Helper()
	debsMu.Lock()
	defer debsMu.Unlock()
	debian, err := debianVersion(version, 0)
	must(t, err)
	path := filepath.Join(debsFolder, fmt.Sprintf("cistern_%s_%s.deb", debian, arch))
	if _, err := os.Stat(path); err != nil {
		must(t, run(within(t, toolMax), []string{"-out", debsFolder, "-version", version, "-arch", arch}))
	}
	return path
}

var must, within = rigtest.Must, rigtest.Within
