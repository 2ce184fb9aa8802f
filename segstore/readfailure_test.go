package segstore

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"cistern/gossip/await"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs/vfstest"
)

// Records count as lost only if the device fails to read them for longer than readGrace.
func TestShortReadFailureLosesNothing(t *testing.T) {
	flash, now := vfstest.NewFaulty(vfstest.NewPowerCut()), time.Duration(0)
	s := openStore(t, Config{Dir: "store", FS: flash, MaxBytes: 64 << 20, Clock: Clock{Wall: time.Now, Mono: func() time.Duration { return now }}})
	defer s.Close()
	await.NoError(t, errors.Join(s.PutStream(metadata.DefaultStreamConfig("s")), s.SetWithoutReplicas()))
	g := s.Log(metadata.PartitionID{Stream: "s"})
	mustAppend(t, g, "reading")
	isLostAfter := func(d time.Duration) bool {
		flash.Inject(vfstest.Rule{Op: vfstest.OpRead, Path: "*.seg"})
		defer flash.Clear()
		for end := now + d; now < end; now += time.Second {
			_, _ = g.Read(0, nil, 1)
		}
		_, err := g.Read(0, nil, 1)
		_, isCorrupt := errors.AsType[*CorruptError](err)
		if !errors.Is(err, syscall.EIO) || isCorrupt != (len(s.Losses()) > 0) {
			t.Fatalf("error %v with the losses %+v", err, s.Losses())
		}
		return isCorrupt
	}
	for range 3 {
		if isLostAfter(readGrace - time.Second) {
			t.Fatal("the record counts as lost after a short failure")
		}
		if _, err := g.Read(0, nil, 1); err != nil {
			t.Fatal(err)
		}
	}
	isLostAfter(time.Second)
	now += 2 * readGrace
	if isLostAfter(time.Second) {
		t.Fatal("the record counts as lost after two short failures without a read between them")
	}
	if !isLostAfter(readGrace) {
		t.Error("the record does not count as lost after a long failure")
	}
}
