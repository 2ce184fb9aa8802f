package segstore

import (
	"errors"
	"log/slog"
	"slices"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/base/incident"
	"cistern/segstore/segment"
	"cistern/segstore/vfs/vfstest"
)

// No matter how long the disk fails to read segments or packed files, no reader sees a loss, including
// repacking, retention and the search for losses. The store lists the records as unreadable until the disk
// recovers, even if nobody reads them.
func TestReadErrorsLoseNothing(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.EBADMSG, syscall.ENODEV} {
		b := newBacklog(t, 64, nil)
		await.NoError(t, b.SetWithoutReplicas())
		b.trickle(200)
		g := b.first()
		b.forgetPacks()
		b.faults.Inject(vfstest.Rule{Op: vfstest.OpRead, Err: errno})
		for range 3 {
			for _, offset := range []int64{0, g.HighWatermark() - 1} {
				if _, err := g.Read(offset, nil, 1); !errors.Is(err, errno) || errors.As(err, new(*CorruptError)) {
					t.Fatalf("offset %d: got %v, want %v and no CorruptError", offset, err, errno)
				}
			}
			b.settle() // hours pass
			b.recheckUnreadable()
		}
		if len(b.Stats().Unreadable) == 0 {
			t.Errorf("%v: no records are listed as unreadable", errno)
		}
		b.faults.Clear()
		b.recheckUnreadable()
		if unreadable, losses := b.Unreadable(), b.Losses(); len(unreadable)+len(losses) > 0 {
			t.Errorf("%v: the disk works again, but %v are unreadable and %v lost", errno, unreadable, losses)
		}
		b.wantIntact()
	}
}

// Whichever files are unreadable, Open either fails or finds everything, after both a clean shutdown and a
// power cut.
func TestReadErrorsAtOpenLoseNothing(t *testing.T) {
	b := newBacklog(t, 64, nil)
	b.trickle(200)
	for _, path := range []string{"*.seg", "*" + packSuffix, manifestFile} {
		for _, failures := range []int{0, 1, 2, 5} {
			for _, stop := range []func(func()){b.restart, b.cutPower} {
				stop(func() {
					faults := vfstest.NewFaulty(b.disk)
					faults.Inject(vfstest.Rule{Op: vfstest.OpRead, Path: path, Fail: failures})
					s, err := Open(b.clock.config(faults, b.slots))
					faults.Clear()
					if err != nil {
						if !errors.Is(err, syscall.EIO) {
							t.Fatalf("%s: %v, want EIO", path, err)
						}
						return
					}
					if damage, unclean := s.Damage(), s.Unclean(); len(damage)+len(unclean) > 0 {
						t.Errorf("%d failed reads of %s: Open reports damage %q, and %v as unclean", failures, path, damage, unclean)
					}
					await.NoError(t, s.Close())
				})
				b.wantIntact()
			}
		}
	}
}

// An unreadable last commit after a crash is reported as an incident, since it may have been acknowledged. An
// intact journal is not.
func TestTornCommitIsAnIncident(t *testing.T) {
	for _, isTorn := range []bool{false, true} {
		b := newBacklog(t, 64, nil)
		b.trickle(3)
		lane := b.first().lane
		path, last := b.pool.path(lane.slot), lane.pos-segment.PageSize
		b.cutPower(func() {
			if isTorn {
				b.overwrite(path, last+segment.CommitHeaderLen+30, []byte("noise"))
			}
			var incidents incident.Recorder
			cfg := b.clock.config(b.disk, b.slots)
			cfg.Logger = incidents.Watch(slog.New(slog.DiscardHandler))
			await.NoError(t, openStore(t, cfg).Close())
			if got := incidents.All(); slices.ContainsFunc(got, func(i incident.Incident) bool { return i.Kind == incident.TornCommit }) != isTorn {
				t.Errorf("torn: %t; got incidents %v", isTorn, got)
			}
		})
	}
}
