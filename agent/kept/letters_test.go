package kept

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// batchOf returns a batch with the keys device-FIRST to device-LAST.
func batchOf(t *testing.T, first, last int64) []byte {
	t.Helper()
	builder := batch.NewBuilder(metadata.CodecNone)
	for n := first; n <= last; n++ {
		_, err := builder.Append(&batch.Record{Key: fmt.Append(nil, "device-", n), Value: make([]byte, 1000), Timestamp: n})
		await.NoError(t, err)
	}
	b, err := builder.AppendTo(nil, batch.NoProducer)
	await.NoError(t, err)
	return b
}

func deadLetter(t *testing.T, partition int32, first, last int64) drain.DeadLetter {
	return drain.DeadLetter{
		Partition: metadata.PartitionID{Stream: "mqtt", Partition: partition}, Branch: fmt.Sprint("branch-", partition), FirstOffset: first, LastOffset: last,
		Reason: "MESSAGE_TOO_LARGE", Detail: "too large", Time: time.Now(), Batch: batchOf(t, first, last),
	}
}

func (s *testSite) add(gateway int, letters ...drain.DeadLetter) {
	s.t.Helper()
	for _, d := range letters {
		await.NoError(s.t, s.at(gateway).Letters.Add(s.t.Context(), d))
	}
}

// expectLetters checks what a tail shows on each running gateway, as "key partition".
func (s *testSite) expectLetters(want ...string) {
	s.t.Helper()
	s.settle()
	for n, g := range s.Gateways {
		if !g.IsOn() {
			continue
		}
		var got []string
		await.NoError(s.t, s.at(n).TailLetters(s.t.Context(), api.TailQuery{Filter: "#", Beginning: true}, func(r *api.TailRecord) error {
			got = append(got, r.Key+" "+strings.TrimSuffix(tail.RejectedReason(r), ": MESSAGE_TOO_LARGE: too large"))
			return nil
		}))
		if diff := cmp.Diff(want, got); diff != "" {
			s.t.Errorf("dead letters of %s (-want +got):\n%s", g.Name, diff)
		}
	}
}

// keysOf returns the records of a retry from an offset on, as "offset key".
func keysOf(t *testing.T, r *Retry, from int64) (keys []string) {
	t.Helper()
	batches, err := r.Read(from, nil, 1<<20)
	await.NoError(t, err)
	for _, b := range batch.All(batches) {
		for one, err := range batch.Records(b, batch.MaxDecodedBytes) {
			await.NoError(t, err)
			keys = append(keys, fmt.Sprintf("%d %s", one.Offset, one.Key))
		}
	}
	return keys
}

// A dead letter outlives the gateway that has added it, and the next drainer neither sends nor adds it again.
func TestLettersAreReplicatedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.add(0, deadLetter(t, 1, 4, 5), deadLetter(t, 1, 9, 9))
		s.Crash(s.Gateways[0], 0)
		s.settle()
		s.add(1, deadLetter(t, 1, 9, 9), deadLetter(t, 1, 5, 5), deadLetter(t, 0, 9, 9))
		s.expectLetters("device-4 mqtt/1", "device-5 mqtt/1", "device-9 mqtt/1", "device-9 mqtt/0")
		for from, want := range map[int64]drain.Range{0: {From: 4, To: 6}, 5: {From: 4, To: 6}, 6: {From: 9, To: 10}, 10: {}} {
			if got := s.at(2).Letters.Next("branch-1", from); got != want {
				t.Errorf("the next letter from offset %d is %+v, want %+v", from, got, want)
			}
		}
	})
}

// All gateways derive the same log for a retry. Later letters and other partitions are not part of it.
func TestRetryOfLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.add(0, deadLetter(t, 1, 4, 5), deadLetter(t, 0, 7, 7), deadLetter(t, 1, 9, 9))
		for gateway := range 2 { // the second request changes nothing
			started, err := s.at(gateway).Letters.StartRetry(t.Context(), api.RetryRequest{Stream: "mqtt", Partition: 1})
			if diff := cmp.Diff([]api.Retry{{Partition: "mqtt/1", Records: 3}}, started); diff != "" || err != nil {
				t.Errorf("error %v; retries (-want +got):\n%s", err, diff)
			}
			s.add(0, deadLetter(t, 1, 12, 12))
			s.settle()
		}
		first, other := s.at(0).Letters.Retries()[0], s.at(2).Letters.Retries()[0]
		if first.Partition() != other.Partition() || first.FirstCursor().Producer != other.FirstCursor().Producer {
			t.Errorf("one gateway has the retry %s, and another %s", first.Partition(), other.Partition())
		}
		if diff := cmp.Diff([]string{"0 device-4", "1 device-5", "2 device-9"}, keysOf(t, other, 1)); diff != "" {
			t.Errorf("records (-want +got):\n%s", diff)
		}

		await.NoError(t, other.Finish(t.Context()))
		s.expectLetters("device-7 mqtt/0", "device-12 mqtt/1")
		_, err := s.at(1).Letters.StartRetry(t.Context(), everything)
		await.NoError(t, err)
		for _, r := range s.at(1).Letters.Retries() {
			await.NoError(t, r.Finish(t.Context()))
		}
		await.NoError(t, first.Finish(t.Context())) // a gateway that was frozen must not bring letters back
		s.expectLetters()
		if log := s.at(2).Letters.log(0); log.Released() != log.EndOffset() || s.status(2).DLQ != nil {
			t.Errorf("%d of %d letters are released, and the status is %+v", log.Released(), log.EndOffset(), s.status(2).DLQ)
		}
	})
}

// Letters from an orphaned log count toward their original stream. Damaged batches are counted, but not resent.
func TestStatusOfLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		damaged, orphaned, other := deadLetter(t, 1, 10, 12), deadLetter(t, 1, 20, 20), deadLetter(t, 0, 30, 30)
		damaged.Batch[100]++
		damaged.Reason = "DAMAGED_ON_DISK"
		orphaned.Partition.Stream = metadata.OrphanName(10, "mqtt")
		other.Partition.Stream = "other"
		s.add(0, damaged, orphaned, other)
		s.Stop(s.Gateways[0])
		s.Start(s.Gateways[0])
		s.settle()
		_, err := s.at(0).Letters.StartRetry(t.Context(), everything)
		await.NoError(t, err)
		want := `4 records of mqtt, 1 record of other, 2 for MESSAGE_TOO_LARGE, 3 for DAMAGED_ON_DISK; the latest, of "device-30", was rejected with: too large; ` +
			"resending: 1 record of mqtt/1, 1 record of other/0"
		if got := s.status(0).DLQ.String(); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	})
}

// A full queue accepts no more letters, except those that a retry brings back. Deleting them frees the space.
func TestLimitOfLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, func(s *testSite) { s.storeBytes = shareDivisor * 11_000 })
		l := s.at(0).Letters
		for n := range int64(10) {
			s.add(0, deadLetter(t, 0, n, n))
		}
		if err := l.Add(t.Context(), deadLetter(t, 0, 10, 10)); err == nil || !strings.Contains(err.Error(), "cistern drain retry") {
			t.Errorf("got %v, want a full queue", err)
		}
		again := deadLetter(t, 1, 0, 0)
		again.Partition.Stream = metadata.RetryName("0", "mqtt")
		s.add(0, again)
		if got, err := l.Skip(t.Context(), api.SkipRequest{To: 10}); got.Records != 0 || err == nil {
			t.Errorf("deleting more records than were shown: got %d, %v; want an error", got.Records, err)
		}
		if got, err := l.Skip(t.Context(), api.SkipRequest{To: 11}); got.Records != 11 || err != nil {
			t.Errorf("got %d deleted records, %v; want 11", got.Records, err)
		}
		s.expectLetters()
		s.add(0, deadLetter(t, 0, 10, 10))
	})
}

func TestTailFollowsLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.add(0, deadLetter(t, 0, 0, 0))
		var got []string
		ended := make(chan error)
		go func() {
			query := api.TailQuery{Stream: metadata.DLQStream, Filter: "#", Follow: true, Limit: 2}
			ended <- (&tail.Source{DLQ: s.at(0).TailLetters}).Tail(t.Context(), query, func(r *api.TailRecord) error { got = append(got, r.Key); return nil })
		}()
		for n := range int64(2) {
			time.Sleep(time.Second)
			s.add(0, deadLetter(t, 0, n+1, n+1))
		}
		await.NoError(t, <-ended)
		if diff := cmp.Diff([]string{"device-1", "device-2"}, got); diff != "" {
			t.Errorf("records (-want +got):\n%s", diff)
		}
	})
}
