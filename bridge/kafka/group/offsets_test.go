package group

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/forward"
	"cistern/segstore/ingest"
	"cistern/segstore/replica/replicatest"
	"cistern/segstore/table"
	"cistern/segstore/vfs/vfstest"
)

func TestOffsetKey(t *testing.T) {
	names := []string{"", "a", "a/b", "1", "1/a", "/", "b/0", "a\x00"}
	seen := map[string]string{}
	for _, group := range names {
		for _, topic := range names {
			for _, partition := range []int32{0, 12, -1} {
				id := fmt.Sprintf("%q %q %d", group, topic, partition)
				key := offsetKey(group, topic, partition)
				if other, ok := seen[key]; ok {
					t.Errorf("%s and %s have the key %s", id, other, key)
				}
				seen[key] = id
				g, x, p, ok := parseOffsetKey(key)
				if diff := cmp.Diff([]any{group, topic, partition, true}, []any{g, x, p, ok}); diff != "" {
					t.Errorf("%s: parseOffsetKey(%q) (-want +got):\n%s", id, key, diff)
				}
			}
		}
	}
	for _, key := range []string{"", "offset/", "offset/1", "offset/5/a/t/0", "offset/1/a", "offset/-1/a/t/0", "offset/1/a/t/x", "group/a"} {
		if _, _, _, ok := parseOffsetKey(key); ok {
			t.Errorf("%q was accepted", key)
		}
	}
}

// Consumers can commit offsets without joining the group, and administrators can list and delete them.
func TestSimpleConsumer(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		c := s.coordinator()
		want(t, commit(c, "g", "", -1, "s", 3, 30), nil, "commit")
		want(t, commit(c, "g", "", -1, "s", 3, 20), nil, "commit of a lower offset")
		want(t, commit(c, "g", "", -1, "t", 0, 1), nil, "commit")
		want(t, commit(c, "g", "", 4, "s", 3, 30), kerr.IllegalGeneration, "commit by a previous member")
		want(t, commit(c, "", "", -1, "s", 3, 30), kerr.InvalidGroupID, "commit without a group")

		fetch := kmsg.NewPtrOffsetFetchRequest()
		fetch.Version, fetch.Group = 7, "g"
		r := call(c, fetch).(*kmsg.OffsetFetchResponse)
		if len(r.Topics) != 2 {
			t.Fatalf("r.Topics = %+v, want length 2", r.Topics)
		}
		type summary struct {
			Topic     string
			Partition int32
			Offset    int64
		}
		gotSummary := summary{r.Topics[0].Topic, r.Topics[0].Partitions[0].Partition, r.Topics[0].Partitions[0].Offset}
		wantSummary := summary{Topic: "s", Partition: 3, Offset: 20}
		if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
			t.Errorf("offsets (-want +got):\n%s", diff)
		}
		m := newConsumer(t, c, "g")
		m.metadata = topics("", "s")
		joinAll(t, m)
		want(t, commit(c, "g", "", -1, "s", 3, 30), kerr.UnknownMemberID, "commit from outside a group with members")

		forget := kmsg.NewPtrOffsetDeleteRequest()
		forget.Group = "g"
		for _, name := range []string{"s", "t"} {
			forget.Topics = append(forget.Topics, kmsg.OffsetDeleteRequestTopic{Topic: name, Partitions: make([]kmsg.OffsetDeleteRequestTopicPartition, 1)})
		}
		forgotten := call(c, forget).(*kmsg.OffsetDeleteResponse)
		want(t, forgotten.Topics[0].Partitions[0].ErrorCode, kerr.GroupSubscribedToTopic, "deleting the offset of a subscribed topic")
		want(t, forgotten.Topics[1].Partitions[0].ErrorCode, nil, "deleting an offset")
		if n := committed(t, c, "g", "t", 0); n != -1 {
			t.Errorf("got offset %d after it was deleted, want -1", n)
		}

		list := kmsg.NewPtrListGroupsRequest()
		list.Version = 4
		remove := kmsg.NewPtrDeleteGroupsRequest()
		remove.Version, remove.Groups = 2, []string{"g", "none"}
		states := func() (states []string) {
			for _, g := range call(c, list).(*kmsg.ListGroupsResponse).Groups {
				states = append(states, g.Group+" "+g.ProtocolType+" "+g.GroupState)
			}
			return states
		}
		if got := states(); !slices.Equal(got, []string{"g consumer Stable"}) {
			t.Errorf("got groups %v", got)
		}
		want(t, call(c, remove).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode, kerr.NonEmptyGroup, "deleting a group with members")
		want(t, m.leave(), nil, "leave")
		if got := states(); !slices.Equal(got, []string{"g consumer Empty"}) {
			t.Errorf("got groups %v", got)
		}
		removed := call(c, remove).(*kmsg.DeleteGroupsResponse)
		want(t, removed.Groups[0].ErrorCode, nil, "deleting a group")
		want(t, removed.Groups[1].ErrorCode, kerr.GroupIDNotFound, "deleting an unknown group")
		if got := states(); len(got) > 0 {
			t.Errorf("got groups %v, want none", got)
		}
		for key := range s.Gateways[0].Table.Range("") {
			t.Errorf("the table still has %s", key)
		}
	})
}

func TestCommitManyPartitions(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		c := s.coordinator()
		r := kmsg.NewPtrOffsetCommitRequest()
		r.Version, r.Group, r.Generation = 8, "g", -1
		r.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: "s"}, {Topic: strings.Repeat("s", MaxTopicBytes+1), Partitions: make([]kmsg.OffsetCommitRequestTopicPartition, 1)}}
		long := strings.Repeat("m", MaxOffsetMetadataBytes+1)
		for i := range int32(3000) {
			r.Topics[0].Partitions = append(r.Topics[0].Partitions, kmsg.OffsetCommitRequestTopicPartition{Partition: i, Offset: int64(i), LeaderEpoch: 7})
		}
		r.Topics[0].Partitions[5].Metadata = &long
		before := s.Gateways[0].Store.Stats().Commits
		resp := call(c, r).(*kmsg.OffsetCommitResponse)
		if n := s.Gateways[0].Store.Stats().Commits - before; n > 6 { // at the test's segment size, the batches span several segments
			t.Errorf("3000 offsets were written in %d commits", n)
		}
		want(t, resp.Topics[0].Partitions[2999].ErrorCode, nil, "partition 2999")
		want(t, resp.Topics[0].Partitions[5].ErrorCode, kerr.OffsetMetadataTooLarge, "metadata of 4097 bytes")
		want(t, resp.Topics[1].Partitions[0].ErrorCode, kerr.InvalidTopicException, "long topic")
		if n := committed(t, c, "g", "s", 2999); n != 2999 {
			t.Errorf("got offset %d, want 2999", n)
		}
	})
}

// When the table is full, the offsets of the group that committed least recently are deleted. Groups with
// members keep theirs.
func TestFullTable(t *testing.T) {
	run(t, 1, table.Config{MaxBytes: 32 << 10}, func(t *testing.T, s *testSite) {
		c := s.coordinator()
		m := newConsumer(t, c, "members")
		m.session = MaxSessionTimeout
		joinAll(t, m)
		want(t, m.commit("s", 0, 5), nil, "commit")
		const groups = 1000
		for i := range groups {
			want(t, commit(c, fmt.Sprint("g", i), "", -1, "s", 0, 7), nil, "commit %d", i)
			want(t, commit(c, "busy", "", -1, "s", 0, int64(i)), nil, "commit %d", i)
		}
		for group, offset := range map[string]int64{"members": 5, "g0": -1, "g1": -1, "g999": 7, "g900": 7, "busy": groups - 1} {
			if n := committed(t, c, group, "s", 0); n != offset {
				t.Errorf("got offset %d of %s, want %d", n, group, offset)
			}
		}
	})
}

// A deposed coordinator that is cut off from the site can't change offsets later.
func TestLateCommit(t *testing.T) {
	run(t, 3, table.Config{}, func(t *testing.T, s *testSite) {
		old := s.coordinator()
		i := slices.Index(s.coordinators, old)
		want(t, commit(old, "g", "", -1, "s", 0, 10), nil, "commit")
		s.Cut(s.Gateways[i])
		r := kmsg.NewPtrOffsetCommitRequest()
		r.Version, r.Group, r.Generation = 8, "g", -1
		r.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: "s", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 5}}}}
		late := start(old, r)
		now := s.coordinator(old)
		want(t, commit(now, "g", "", -1, "s", 0, 20), nil, "commit at the new coordinator")
		s.Heal(s.Gateways[i])
		if code := (<-late).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode; code == 0 {
			t.Error("the late commit was acknowledged")
		}
		time.Sleep(time.Minute)
		if n := committed(t, now, "g", "s", 0); n != 20 {
			t.Errorf("got offset %d, want 20", n)
		}
	})
}

// A consumer that commits after every record causes no flushes beyond those for the records.
func TestCommitsShareFlushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, err := segstore.Open(segstore.Config{Dir: "store", FS: vfstest.NewPowerCut(), SegmentBytes: 4 << 20, MaxBytes: 64 << 20})
		if err != nil {
			t.Fatal(err)
		}
		stream := metadata.DefaultStreamConfig("s")
		stream.CommitWindow, stream.Codec = 0, metadata.CodecNone
		if err := store.PutStream(stream); err != nil {
			t.Fatal(err)
		}
		offsetsStream := table.Stream("offsets")
		offsetsStream.Codec = metadata.CodecNone
		await.NoError(t, store.PutStream(offsetsStream))
		replicas, err := replicatest.Standalone(store)
		await.NoError(t, err)
		journal := forward.NewDirect(store, replicas, replicas.Image)
		records := ingest.New(ingest.Config{Store: store, Journal: journal})
		offsets := table.New(table.Config{Name: "offsets", Store: store, Records: records, Replicas: replicas})
		c := New(Config{Table: offsets})
		ctx, cancel := context.WithCancel(context.Background())
		ended := make(chan error, 2)
		for _, run := range []func(context.Context) error{offsets.Run, c.Run} {
			go func() { ended <- run(ctx) }()
		}
		synctest.Wait()
		want(t, commit(c, "g", "", -1, "s", 0, 0), nil, "first commit")

		const n = 1000
		before := store.Stats().Commits
		for i := range int64(n) {
			committed := make(chan int16, 1)
			go func() { committed <- commit(c, "g", "", -1, "s", 0, i+1) }()
			synctest.Wait() // until the offset is waiting for a journal commit
			appendRecord(t, records)
			want(t, <-committed, nil, "commit %d", i)
		}
		if flushes := store.Stats().Commits - before; flushes != n {
			t.Errorf("%d flushes for %d sequential records and as many offset commits", flushes, n)
		}
		before = store.Stats().Commits
		for range n {
			want(t, commit(c, "g", "", -1, "s", 0, n), nil, "unchanged commit")
		}
		if flushes := store.Stats().Commits - before; flushes > 1 {
			t.Errorf("unchanged offsets were written %d times", flushes)
		}
		cancel()
		for range 2 {
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}
		records.Close()
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
}

// ackWaiter receives the result of appending a record.
type ackWaiter chan error

func (w ackWaiter) Complete(_ uint64, _ int64, err error) bool { w <- err; return false }
func (w ackWaiter) Flush()                                     {}

func appendRecord(t *testing.T, records *ingest.Accumulator) {
	done := make(ackWaiter, 1)
	r := batch.Record{Timestamp: 1, Value: []byte("value")}
	if err := records.Append(t.Context(), metadata.PartitionID{Stream: "s"}, &r, done, 0); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// Every write outlasts the timeout for fast disks.
func TestGroupWorksOnSlowDisks(t *testing.T) {
	run(t, 3, table.Config{}, func(t *testing.T, s *testSite) {
		c := newConsumer(t, s.coordinator(), "g")
		s.SlowDown(6 * time.Second)
		joinAll(t, c)
		want(t, c.commit("s", 0, 7), nil, "the commit")
	})
}
