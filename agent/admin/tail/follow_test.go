package tail

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/bridge/interest"
	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader/logtest"
	"cistern/segstore/replica"
)

// siteLog is a log on another gateway. Each batch has one record.
type siteLog struct {
	logtest.Log
	elected int64 // the first offset of leader epoch 1
}

func (*siteLog) Notify(chan struct{}) func() { return func() {} }

func (l *siteLog) Read(offset int64, _ []byte, _ int) ([]byte, error) {
	b, err := l.Log.Read(offset, nil, 1)
	if len(b) > 0 && offset >= l.elected {
		batch.Stamp(b, offset, 1)
	}
	return b, err
}

func imageWith(partitions int32) *metadata.Image {
	stream := &metadata.StreamState{Config: metadata.StreamConfig{Partitions: partitions}, Partitions: make([]metadata.PartitionState, partitions)}
	return &metadata.Image{Index: 1, Streams: map[string]*metadata.StreamState{"mqtt": stream}}
}

// newStore returns a store with an empty log, as on a gateway that has no replica of the partition.
func newStore(t *testing.T) *segstore.Store {
	store, err := segstore.Open(segstore.Config{Dir: t.TempDir(), MaxBytes: 32 << 20, SegmentBytes: segstore.MinSegmentBytes})
	await.NoError(t, err)
	t.Cleanup(func() { await.NoError(t, store.Close()) })
	await.NoError(t, store.PutStream(metadata.DefaultStreamConfig("mqtt")))
	return store
}

// waitingRecord is a record on the topic "a" that waits for a shared commit.
type waitingRecord struct{ isFlushed bool }

func (r *waitingRecord) Flush(match func(topic string) bool) []<-chan struct{} {
	r.isFlushed = r.isFlushed || match("a")
	return nil
}

// A tail of the devices' records commits those that have already arrived, and lets later ones share commits.
func TestTailLetsRecordsWait(t *testing.T) {
	for stream, want := range map[string]bool{"": true, "mqtt": true, metadata.AuditStream: false} {
		synctest.Test(t, func(t *testing.T) {
			s := &Source{Store: newStore(t), Interest: interest.New()}
			earlier := new(waitingRecord)
			s.Interest.SetRecords(earlier)
			s.Image = func() *metadata.Image { return imageWith(1) }
			s.Log = func(metadata.PartitionID) (fanout.Log, error) { return &siteLog{}, nil }
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go func() { _ = s.Tail(ctx, api.TailQuery{Filter: "#", Stream: stream, Follow: true}, nil) }()
			synctest.Wait()
			if earlier.isFlushed != want {
				t.Errorf("a tail of the stream %q has flushed an earlier record: %t, want %t", stream, earlier.isFlushed, want)
			}
			if s.Interest.IsWanted("a") {
				t.Errorf("records can't wait during a tail of the stream %q", stream)
			}
		})
	}
}

// A log can't be opened when the tail begins. By the time it can, it has a record from two hours before the tail,
// one from a minute before, and a new one.
func TestFollowLateLog(t *testing.T) {
	const never, wrongClock = 99, -24 * time.Hour
	for name, test := range map[string]struct {
		image     *metadata.Image // when the tail begins
		elected   int64
		skew      time.Duration // of the new records
		beginning bool
		since     time.Duration
		want      []int64
	}{
		"a new partition":          {image: imageWith(0), skew: wrongClock, want: []int64{0, 1, 2, 3}},
		"its gateway returns":      {image: imageWith(1), elected: 2, skew: wrongClock, want: []int64{2, 3}},
		"this gateway was cut off": {image: imageWith(1), elected: never, want: []int64{2, 3}},
		"this gateway joins":       {image: metadata.NewImage(), want: []int64{2, 3}},
		"from the beginning":       {image: imageWith(1), elected: 2, beginning: true, want: []int64{0, 1, 2, 3}},
		"since an hour ago":        {image: imageWith(1), elected: 2, skew: wrongClock, since: time.Hour, want: []int64{1, 2, 3}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log := &siteLog{elected: test.elected}
				add := func(skew time.Duration) { log.Append(logtest.Record(time.Now().Add(skew).UnixMilli(), "a", "")) }
				reachable := time.Now().Add(time.Minute)
				s := &Source{Store: newStore(t)}
				s.Image = func() *metadata.Image {
					if time.Now().Before(reachable) {
						return test.image
					}
					return imageWith(1)
				}
				s.Log = func(metadata.PartitionID) (fanout.Log, error) {
					if time.Now().Before(reachable) {
						return nil, replica.ErrUnreachable
					}
					return log, nil
				}
				add(-2 * time.Hour)
				add(-time.Minute)
				var publisher sync.WaitGroup
				defer publisher.Wait()
				publisher.Go(func() {
					for range 2 {
						time.Sleep(40 * time.Second)
						add(test.skew)
					}
				})

				q := api.TailQuery{Filter: "#", Follow: true, Beginning: test.beginning}
				if test.since > 0 {
					q.Since = time.Now().Add(-test.since)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				var got []int64
				err := s.Tail(ctx, q, func(r *api.TailRecord) error {
					got = append(got, r.Offset)
					return nil
				})
				if !slices.Equal(got, test.want) {
					t.Errorf("got the offsets %v and %v, want %v", got, err, test.want)
				}
			})
		})
	}
}

// A tail picks up a new stream, and the log that replaces an orphaned one. It repeats nothing.
func TestFollowNewLocalLogs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStore(t)
		add := func(stream, value string) {
			var source logtest.Log
			source.Append(logtest.Record(1, "a", value))
			b, err := source.Read(0, nil, 1)
			await.NoError(t, err)
			_, err = store.Commit(segstore.Entry{Log: store.Log(metadata.PartitionID{Stream: stream}), Batch: b})
			await.NoError(t, err)
		}
		add("mqtt", "first")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var got []string
		s := &Source{Store: store, Image: metadata.NewImage}
		err := s.Tail(ctx, api.TailQuery{Filter: "#", Last: 1, Follow: true}, func(r *api.TailRecord) error {
			got = append(got, *r.Value)
			switch len(got) {
			case 1:
				await.NoError(t, store.PutStream(metadata.DefaultStreamConfig("new")))
				add("new", "created")
			case 2:
				_, err := store.OrphanPartitions("mqtt", []int32{0})
				await.NoError(t, err)
				add("mqtt", "replaced")
			}
			return nil
		})
		if want := []string{"first", "created", "replaced"}; !slices.Equal(got, want) {
			t.Errorf("got %q and %v, want %q", got, err, want)
		}
	})
}

// A tail that follows reports the records that it skips in their place, even if it has not read any before them.
func TestFollowReportsGaps(t *testing.T) {
	for name, test := range map[string]struct {
		damage func(*siteLog)
		want   []string
	}{
		"lost on disk":           {func(l *siteLog) { l.Lose(2) }, []string{"1", "gap 2-3", "3"}},
		"overtaken by retention": {func(l *siteLog) { l.DeleteBefore(3) }, []string{"gap 1-3", "3"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			log := logOf(0)
			s := sourceOf(t, log)
			var got []string
			q := api.TailQuery{Filter: "#", Follow: true, Limit: int64(len(test.want) - 1), OnGap: func(gap api.TailGap) error {
				got = append(got, fmt.Sprintf("gap %d-%d", gap.From, gap.To))
				return nil
			}}
			done := make(chan error)
			go func() {
				done <- s.Tail(t.Context(), q, func(r *api.TailRecord) error { got = append(got, fmt.Sprint(r.Offset)); return nil })
			}()
			synctest.Wait()
			for range 3 {
				log.Append(logtest.Record(1, "a", ""))
			}
			test.damage(log)
			await.NoError(t, <-done)
			if !slices.Equal(got, test.want) {
				t.Errorf("%s: got %q, want %q", name, got, test.want)
			}
		})
	}
}
