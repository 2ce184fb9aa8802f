package segstore

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs/vfstest"
)

// Commits stay fast while clients read old records from a slow disk, and the clients still make progress.
func TestPacedReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfstest.NewSlowDisk(vfstest.NewPowerCut())
		disk.SlowReads = true
		s := openStore(t, Config{Dir: "d", MaxBytes: 64 << 20, FS: disk})
		c := metadata.DefaultStreamConfig("s")
		await.NoError(t, s.PutStream(c))
		g := s.Log(metadata.PartitionID{Stream: "s"})
		value := string(make([]byte, 50_000))
		for range 20 {
			mustAppend(t, g, value)
		}
		commit := func(n int) time.Duration {
			began := time.Now()
			for range n {
				mustAppend(t, g, "v")
			}
			return time.Since(began)
		}
		alone := commit(100)
		stop, read := make(chan struct{}), make(chan int)
		for range 4 {
			go func() {
				for n := 0; ; n++ {
					select {
					case <-stop:
						read <- n
						return
					default:
					}
					if _, err := g.ReadPaced(0, nil, 200_000); err != nil {
						t.Error(err)
					}
				}
			}()
		}
		beside := commit(100)
		close(stop)
		reads := 0
		for range 4 {
			reads += <-read
		}
		if beside > alone*5/4 || reads < 4 {
			t.Errorf("100 commits took %s with readers and %s without, and %d reads were made; want at most a quarter more time, and progress", beside, alone, reads)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
}
