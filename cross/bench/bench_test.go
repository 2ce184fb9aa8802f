package main

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/segstore/vfs"
)

// Appends that queue up while the ring is syncing are written together, with one sync.
func TestRingGroupCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j, err := openRing(JournalParams{Dir: t.TempDir()}, slowSync{vfs.OS})
		if err != nil {
			t.Fatal(err)
		}
		const producers = 16
		done := make(chan error, producers)
		for p := range producers {
			go func() { done <- j.Append(t.Context(), p, [][]byte{[]byte("record")}) }()
		}
		for range producers {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		if n := j.Commits(); n > 2 {
			t.Errorf("%d producers: got %d commits, want at most 2", producers, n)
		}
		if err := j.Close(); err != nil {
			t.Error(err)
		}
	})
}

// slowSync is a file system whose syncs take long enough for all producers to queue.
type slowSync struct{ vfs.FS }

func (s slowSync) Open(name string) (vfs.File, error) {
	f, err := s.FS.Open(name)
	return slowFile{f}, err
}

type slowFile struct{ vfs.File }

func (f slowFile) Sync() error {
	time.Sleep(time.Second)
	return nil
}
