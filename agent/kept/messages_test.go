package kept

import (
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// The heaviest sender runs out of space first. Even clients that keep changing their names stay within the share.
func TestShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const share = 1 << 20
		s := newSite(t, 1, func(s *testSite) { s.storeBytes = shareDivisor * share })
		m := s.at(0).Messages
		noise := rand.NewChaCha8([32]byte{})
		send := func(user, client string) error {
			r := batch.Record{Key: []byte("a0"), Value: make([]byte, 2000)}
			noise.Read(r.Value)
			err := m.Reserve(quota.Principal{User: user}, client, len(r.Value))
			if err == nil {
				await.NoError(t, m.cfg.Records.Commit(t.Context(), m.id(arrivals), &r))
			}
			time.Sleep(100 * time.Millisecond)
			return err
		}
		var err error
		for err == nil {
			await.NoError(t, send("device", "meter"))
			for i := 0; i < 100 && err == nil; i++ {
				err = send("device", "camera")
			}
		}
		if used := s.status(0).Rejected.Bytes; !errors.Is(err, ingest.ErrFull) || used < share*3/4 || used > share {
			t.Errorf("got %v at %d bytes, want a full disk shortly before %d", err, used, share)
		}
		await.NoError(t, send("device", "meter"))

		for n := 0; send(string(rune('a'+n)), "x") == nil; n++ {
			if n > 500 {
				t.Fatalf("the queue has grown to %d bytes", s.status(0).Rejected.Bytes)
			}
		}

		_, err = m.Skip(t.Context(), api.SkipRequest{To: api.SkipToEnd})
		await.NoError(t, err)
		s.expectWaiting(0)
		await.NoError(t, send("device", "camera"))
	})
}

// An operator deletes what the dry run has counted, although more messages keep arriving.
func TestSkipDeletesOnlyWhatWasShown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.reject(0, 0, 2, "a0", "b1")
		s.allow("b1")
		s.retry(0) // so that both partitions have some
		s.reject(1, 2, 3, "a0")
		shown, err := s.at(2).Messages.Skip(t.Context(), api.SkipRequest{To: api.SkipToEnd, DryRun: true})
		await.NoError(t, err)
		s.reject(0, 3, 5, "a0")
		deleted, err := s.at(2).Messages.Skip(t.Context(), api.SkipRequest{To: shown.Next})
		if shown.Records != 3 || deleted.Records != 3 || err != nil {
			t.Errorf("got %d shown and %d deleted messages, %v; want 3", shown.Records, deleted.Records, err)
		}
		s.expectWaiting(2)
		want := &api.Rejected{Messages: 2, Bytes: s.status(1).Rejected.Bytes, MaxBytes: s.storeBytes / shareDivisor, Client: "dev", Topic: "a0", Reason: "denied"}
		if diff := cmp.Diff(want, s.status(1).Rejected); diff != "" {
			t.Errorf("status (-want +got):\n%s", diff)
		}
		s.allow("a0")
		s.retry(1)
		expectStored(t, s, map[string][]int{"a0": numbers(3, 5), "b1": numbers(0, 2)})
	})
}

// An unclean election can leave a queue that is shorter than the table says. New messages at the old offsets must not count as
// dealt with.
func TestPositionAfterUncleanElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		log := func() *Messages { return s.at(0).Messages }
		s.reject(0, 0, 3, "a0")
		before := positionAt(log().log(arrivals), 3)
		s.Stop(s.Gateways[0])
		s.Start(s.Gateways[0])
		s.settle()
		s.reject(0, 3, 8, "a0")
		after := positionAt(log().log(arrivals), 8)
		for _, test := range []struct {
			name string
			p    position
			want int64
		}{
			{"none", position{}, 0},
			{"the end of an epoch", before, 3},
			{"the end of the log", after, 8},
			{"records that the log has lost", position{before.Epoch, 6}, 3},
			{"an epoch that the log has not seen", position{after.Epoch + metadata.EpochGap, 6}, 0},
		} {
			if got := test.p.in(log().log(arrivals)); got != test.want {
				t.Errorf("%s: got offset %d, want %d", test.name, got, test.want)
			}
		}
	})
}
