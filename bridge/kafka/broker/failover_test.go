package broker

import (
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// newTestPair returns the current leader of partition 0 and its leader in the next epoch.
func newTestPair(t *testing.T) (old, next *testServer) {
	old, next = newTestServer(t), newTestServer(t)
	for _, s := range []*testServer{old, next} {
		for id, of := range map[metadata.NodeID]*testServer{1: old, 2: next} {
			s.image.Members[id] = metadata.Member{ID: id, Address: "127.0.0.1:1", Kafka: of.Addr().String()}
		}
	}
	p := &next.image.Streams[testStream].Partitions[0]
	p.Leader, p.LeaderEpoch = 2, testEpoch+1
	return old, next
}

func newTestConsumer(t *testing.T, s *testServer) *kgo.Client {
	return newKafkaClient(t, s.Addr().String(), kgo.FetchMaxWait(100*time.Millisecond), kgo.MetadataMinAge(100*time.Millisecond),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{testStream: {0: kgo.NewOffset().AtStart()}}))
}

// readTo consumes records up to offset last and returns their offsets.
func readTo(t *testing.T, client *kgo.Client, last int64) (offsets []int64, dataLoss bool) {
	t.Helper()
	for len(offsets) == 0 || offsets[len(offsets)-1] < last {
		fetches := client.PollFetches(await.Context(t))
		fetches.EachError(func(_ string, _ int32, err error) {
			if _, ok := errors.AsType[*kgo.ErrDataLoss](err); !ok {
				t.Fatal(err)
			}
			dataLoss = true
		})
		fetches.EachRecord(func(r *kgo.Record) { offsets = append(offsets, r.Offset) })
	}
	return offsets, dataLoss
}

func wantOffsets(t *testing.T, got []int64, first, last int64) {
	t.Helper()
	for i, offset := range got {
		if offset != first+int64(i) || len(got) != int(last-first)+1 {
			t.Fatalf("got offsets %v, want %d to %d", got, first, last)
		}
	}
}

// A consumer moves to the new leader, whose high watermark is initially lower, and receives each record
// exactly once.
func TestConsumerFollowsLeader(t *testing.T) {
	t.Parallel()
	old, next := newTestPair(t)
	for range 10 {
		old.append(0, 1, 10, 1)
		next.append(0, 1, 10, 1)
	}
	old.commit(0)
	next.logs[0].SetHighWatermark(3)
	client := newTestConsumer(t, old)
	got, _ := readTo(t, client, 9)
	wantOffsets(t, got, 0, 9)
	old.stop()
	next.logs[0].epoch = testEpoch + 1
	next.append(0, 5, 10, 1)
	if offset := await.Value(t, next.logs[0].asked, "the consumer to wait at the new leader"); offset != 10 {
		t.Errorf("the consumer waits for offset %d, want 10", offset)
	}
	next.commit(0)
	got, dataLoss := readTo(t, client, 14)
	wantOffsets(t, got, 10, 14)
	if dataLoss {
		t.Error("the consumer reported data loss")
	}
}

// After an unclean election, a consumer notices that the new leader is missing records that it has already
// read.
func TestConsumerNoticesUncleanElection(t *testing.T) {
	t.Parallel()
	old, next := newTestPair(t)
	for range 10 {
		old.append(0, 1, 10, 1)
	}
	old.commit(0)
	next.append(0, 6, 10, 1)
	next.logs[0].epoch = testEpoch + 1
	for range 10 {
		next.append(0, 1, 10, 1)
	}
	next.commit(0)
	client := newTestConsumer(t, old)
	readTo(t, client, 9)
	old.stop()
	got, dataLoss := readTo(t, client, 15)
	wantOffsets(t, got, 6, 15)
	if !dataLoss {
		t.Error("the consumer did not notice that records were removed")
	}
}
