//go:build e2e && verify

package main

import (
	"context"
	"os"
	"testing"
	"time"

	"cistern/cross/internal/dataset"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == childArg {
		main()
		return
	}
	m.Run()
}

// Even in a quick run, the outage has more readings than the disks could hold without repacking.
func TestOutage(t *testing.T) {
	dir, err := os.MkdirTemp("", "bench-") // t.TempDir is too long for a Unix socket path
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	p := &plan{out: t.Output(), dir: dir, quick: true, workload: workload{standin: true}}
	if p.ramDir, err = os.MkdirTemp("/dev/shm", "cistern-bench-"); err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(p.ramDir)
	if p.data, err = dataset.Load(""); err != nil {
		t.Fatal(err)
	}
	defer p.workload.close()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	if err := outage(ctx, p); err != nil {
		t.Error(err)
	}
}
