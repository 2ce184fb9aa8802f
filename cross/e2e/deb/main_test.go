//go:build verify

package deb

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
)

// The versions that are installed and upgraded to.
const (
	older = "1.0.0"
	newer = "1.1.0+2.g0123abc"
)

var (
	programs rig.Binaries // built for this host
	boots    atomic.Int64 // of containers

	clone   string // the root of the repository
	debsDir string
	debsMu  sync.Mutex // held while a package is being built
)

func TestMain(m *testing.M) {
	rigtest.Main(m, func(ctx context.Context, dir string) (err error) {
		debsDir = dir
		if clone, err = filepath.Abs("../../.."); err != nil {
			return err
		}
		programs, err = rig.BuildBinaries(ctx, dir)
		return err
	}, nil)
}

// debFile returns the path of a package, building it on first use.
func debFile(t *testing.T, version, arch string) string {
	t.Helper()
	debsMu.Lock()
	defer debsMu.Unlock()
	path := filepath.Join(debsDir, fmt.Sprintf("cistern_%s_%s.deb", version, arch))
	if _, err := os.Stat(path); err != nil {
		tool(t, "make", "-C", clone, "deb", "VERSION="+version, "ARCH="+arch, "OUT="+debsDir)
	}
	return path
}

var must, within = rigtest.Must, rigtest.Within
