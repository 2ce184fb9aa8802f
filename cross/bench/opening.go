package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"cistern/segstore"
	"cistern/segstore/vfs"
)

// filledStore is a store with a backlog.
type filledStore struct {
	Dir   string
	Bytes int64 // size of the backlog
}

// fill makes the store in an empty folder. The child that writes it ends with SIGKILL.
func (s filledStore) fill(ctx context.Context) error {
	if err := os.RemoveAll(s.Dir); err != nil {
		return err
	}
	if _, err := inChild[filledStore, string](ctx, "fill", s); err == nil || ctx.Err() != nil {
		return fmt.Errorf("the child that fills the store was not killed: %v", ctx.Err())
	}
	return nil
}

// storeSlack is free space in the store, so that it recycles no segment.
const storeSlack = 64 << 20

// Opening is the cost of opening a store.
type Opening struct {
	Took       time.Duration
	Requested  int64 // bytes that the store read from its segments
	FromDevice int64 // bytes that the process read from the device, with metadata of the file system
	Segments   int
	Scanned    int // segments without a footer, which are read completely
	RSS        int64
}

// opening fills a store, kills the process during an append, drops the page cache, and
// measures how long another process needs to open the store.
func opening(ctx context.Context, p *plan) error {
	t := newTable(p.out, "Opening after kill -9", "The page cache was dropped before. The last row is for an empty store.",
		"stored MiB", "ms", "segments", "of these scanned", "MiB requested", "MiB from the device", "KiB from the device per segment", "RSS MB")
	sizes := []int64{1 << 30, 4 << 30, 0}
	if p.quick {
		sizes = []int64{64 << 20, 0}
	}
	for _, bytes := range sizes {
		s := filledStore{filepath.Join(p.dir, "store"), bytes}
		if err := s.fill(ctx); err != nil {
			return err
		}
		dropCaches()
		o, err := inChild[filledStore, Opening](ctx, "reopen", s)
		if err != nil {
			return err
		}
		if bytes > 0 {
			gib := float64(bytes) / (1 << 30)
			p.figure(fmt.Sprintf("opening %.0f GiB after kill -9, ms", gib), o.Took.Seconds()*1000, atMost(50+2*gib))
			p.figure(fmt.Sprintf("opening %.0f GiB after kill -9, MiB read", gib), mib(o.Requested), atMost(4+float64(o.Segments)*4/1024))
		}
		t.row(fmt.Sprint(bytes>>20), millis(o.Took), fmt.Sprint(o.Segments), fmt.Sprint(o.Scanned),
			fmt.Sprintf("%.2f", mib(o.Requested)), fmt.Sprintf("%.2f", mib(o.FromDevice)),
			fmt.Sprintf("%.1f", per(o.FromDevice, int64(o.Segments))/1024), fmt.Sprintf("%.0f", float64(o.RSS)/1e6))
		if err := os.RemoveAll(s.Dir); err != nil {
			return err
		}
	}
	return nil
}

// fillStore fills a store and kills its own process during an append.
func fillStore(s filledStore) (string, error) {
	j, err := newJournal(Setting{Dir: s.Dir, Partitions: 1}, vfs.OS, s.Bytes+storeSlack)
	if err != nil {
		return "", err
	}
	if err := j.fill(int(s.Bytes)); err != nil {
		return "", err
	}
	go func() { _ = j.fill(prefillRecord) }()
	return "", syscall.Kill(os.Getpid(), syscall.SIGKILL)
}

func reopenStore(s filledStore) (Opening, error) {
	fs := &countingFS{FS: vfs.OS}
	before := readFromDevice()
	start := time.Now()
	store, err := segstore.Open(segstore.Config{Dir: filepath.Join(s.Dir, "store"), MaxBytes: s.Bytes + storeSlack, FS: fs})
	took := time.Since(start)
	if err != nil {
		return Opening{}, err
	}
	o := Opening{
		Took: took, Requested: fs.bytesRead.Load(), FromDevice: readFromDevice() - before,
		Segments: store.Opened().Segments, Scanned: store.Opened().Scanned, RSS: residentNow(),
	}
	return o, store.Close()
}

// readFromDevice returns the number of bytes that this process has read from block devices, or
// 0 if the kernel does not count them.
func readFromDevice() int64 { return procNumber("/proc/self/io", "read_bytes:") }

// residentNow returns the resident memory of this process in bytes.
func residentNow() int64 { return procNumber("/proc/self/status", "VmRSS:") * 1024 }

func procNumber(file, name string) int64 {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0
	}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) >= 2 && f[0] == name {
			n, _ := strconv.ParseInt(f[1], 10, 64)
			return n
		}
	}
	return 0
}

// dropCaches drops the page cache. Without root it has no effect.
func dropCaches() {
	syscall.Sync()
	_ = os.WriteFile("/proc/sys/vm/drop_caches", []byte("3"), 0)
}

func mib(n int64) float64 { return float64(n) / (1 << 20) }
