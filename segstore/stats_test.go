package segstore

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

func TestFlushTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfstest.NewSlowDisk(vfs.OS)
		s := openWithStream(t, Config{Dir: t.TempDir(), FS: disk, MaxBytes: 64 << 20}, 1)
		log := s.Logs()[0]
		for _, flush := range []time.Duration{0, 0, 3 * time.Second, 3 * time.Second} {
			if got := s.Stats().FlushSeconds; got >= 1 {
				t.Errorf("FlushSeconds is %g after at most one slow flush, want less than 1", got)
			}
			disk.PerFlush = flush
			mustAppend(t, log, "x")
		}
		if got := s.Stats().FlushSeconds; got < 3 {
			t.Errorf("FlushSeconds is %g after two slow flushes, want 3 or more", got)
		}
		await.NoError(t, s.Close())
	})
}
