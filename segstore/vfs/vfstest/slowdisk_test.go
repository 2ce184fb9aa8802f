package vfstest

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/segstore/vfs"
)

func TestSlowDiskDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := NewSlowDisk(NewPowerCut())
		f, err := disk.Create("f")
		wantErr(t, "create", err, nil)
		for _, test := range []struct {
			name string
			do   func() error
			want time.Duration
		}{
			{"one byte", write(f, 0, 1), 300 * time.Microsecond},
			{"a page", write(f, vfs.PageSize, vfs.PageSize), 300 * time.Microsecond},
			{"two bytes in two pages", write(f, vfs.PageSize-1, 2), 400 * time.Microsecond},
			{"64 KiB", write(f, 0, 64<<10), 1800 * time.Microsecond},
			{"sync", f.Sync, 4 * time.Millisecond},
			{"sync directory", func() error { return disk.SyncDir(".") }, 4 * time.Millisecond},
			{"read", func() error { _, err := f.ReadAt(make([]byte, 10), 0); return err }, 0},
		} {
			start := time.Now()
			wantErr(t, test.name, test.do(), nil)
			if took := time.Since(start); took != test.want {
				t.Errorf("%s took %s, want %s", test.name, took, test.want)
			}
		}
	})
}

// Ten concurrent writes take as long as ten sequential ones.
func TestSlowDiskSerializesWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := NewSlowDisk(NewPowerCut())
		start := time.Now()
		var all sync.WaitGroup
		for i := range 10 {
			f, err := disk.Create(string(rune('a' + i)))
			wantErr(t, "create", err, nil)
			all.Go(func() {
				wantErr(t, "write", write(f, 0, 1)(), nil)
				wantErr(t, "sync", f.Sync(), nil)
			})
		}
		all.Wait()
		want := 10 * (300*time.Microsecond + 4*time.Millisecond)
		if took := time.Since(start); took != want {
			t.Errorf("took %s, want %s", took, want)
		}
	})
}

func write(f vfs.File, off int64, n int) func() error {
	return func() error { _, err := f.WriteAt(make([]byte, n), off); return err }
}
