package uplink

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/controller"
	"cistern/gossip/controller/standalone"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
	"cistern/segstore/vfs/vfstest"
)

func TestBacklog(t *testing.T) {
	a := open(t, "[[stream]]\nname = 'mqtt'\npartitions = 2\n")
	hourAgo := time.Now().Add(-time.Hour)
	p := metadata.PartitionID{Stream: "mqtt", Partition: 1}
	for range 3 {
		a.append(t, p, batch.Record{Key: []byte("t"), Value: []byte("v"), Timestamp: hourAgo.UnixMilli()})
	}
	d := a.status()
	if len(d.Streams) != 1 || len(d.Streams[0].Partitions) != 2 {
		t.Fatalf("got streams %+v, want one with 2 partitions", d.Streams)
	}
	empty, got := d.Streams[0].Partitions[0], d.Streams[0].Partitions[1]
	if empty.Backlog != (api.Backlog{OldestSeconds: -1}) {
		t.Errorf("backlog of the empty partition: got %+v, want none", empty.Backlog)
	}
	b := got.Backlog
	gotFields := map[string]int64{"high watermark": got.HighWatermark, "cursor": got.Cursor, "backlog": b.Records}
	wantFields := map[string]int64{"high watermark": 3, "cursor": -1, "backlog": 3}
	if diff := cmp.Diff(wantFields, gotFields); diff != "" {
		t.Errorf("partition with 3 records (-want +got):\n%s", diff)
	}
	if b.Bytes < 3*batch.HeaderLen {
		t.Errorf("the backlog has %d bytes, want at least 3 batch headers", b.Bytes)
	}
	if b.OldestSeconds < 3599 || b.OldestSeconds > 3700 {
		t.Errorf("the backlog is %v s old, want 1 hour", b.OldestSeconds)
	}
	if d.Streams[0].Backlog != b || d.BacklogTotal() != b {
		t.Errorf("backlog of the stream: got %+v, want %+v", d.Streams[0].Backlog, b)
	}

	// The age of the backlog is that of the first undrained record.
	a.append(t, p, batch.Record{Key: []byte("t"), Timestamp: time.Now().UnixMilli()})
	part := got
	part.HighWatermark, part.Cursor, part.Lag = 4, 3, 1
	if b := a.backlog(a.store.Log(p), &part); b.Records != 1 || b.OldestSeconds > 60 {
		t.Errorf("backlog after 3 of 4 records were drained: got %+v, want 1 new record", b)
	}
	part.Cursor, part.Lag = 4, 0
	if b := a.backlog(a.store.Log(p), &part); b != (api.Backlog{OldestSeconds: -1}) {
		t.Errorf("backlog after all records were drained: got %+v, want none", b)
	}
}

// siteWithImage is a site that has only metadata.
type siteWithImage struct {
	Site
	image *metadata.Image
}

func (s siteWithImage) Image() *metadata.Image       { return s.image }
func (s siteWithImage) SharedImage() *metadata.Image { return s.image }
func (siteWithImage) IsStandalone() bool             { return false }
func (siteWithImage) IsOutside() bool                { return false }

func (s siteWithImage) Streams() (all []metadata.StreamConfig) {
	for _, stream := range s.image.Streams {
		all = append(all, stream.Config)
	}
	return all
}

// After a power cut, a replica has records of an adopted stream, but no leader that could confirm them. They may be the
// last copy, so the stream must not disappear from the status as if it were drained.
func TestAdoptedStreamWithoutHighWatermark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStore(t, vfstest.NewPowerCut(), 1)
		one, err := store.Log(metadata.PartitionID{Stream: "s"}).Read(0, nil, 1)
		await.NoError(t, err)
		c := metadata.DefaultStreamConfig(metadata.OrphanPrefix + "00000000-acbddd93.s")
		c.Partitions = 1
		await.NoError(t, store.PutStream(c))
		_, err = store.Commit(segstore.Entry{Log: store.Log(metadata.PartitionID{Stream: c.Name}), Batch: one})
		await.NoError(t, err)

		image := standalone.New(standalone.Config{Name: "a", Streams: []metadata.StreamConfig{c}, Epoch: func(metadata.PartitionID) int32 { return 1 }}).Image()
		both := []metadata.NodeID{standalone.Node, standalone.Node + 1}
		image.Streams[c.Name].Partitions[0] = metadata.PartitionState{Leader: metadata.NoNode, LeaderEpoch: 1, Replicas: both, ISR: both}
		replicas := replica.NewManager(replica.Config{Store: store, MinInsync: controller.MinInsync})
		await.NoError(t, replicas.Registered(standalone.Node, standalone.Incarnation))
		await.NoError(t, replicas.Apply(image))
		go replicas.Run(t.Context())
		synctest.Wait()

		var d api.Document
		u := newUpstream(Config{File: &config.Config{}, Store: store, Site: siteWithImage{image: image}, Replicas: replicas, Logger: sinktest.Logger()})
		d.Uplink, d.Streams = u.uplinkStatus()
		if len(d.Streams) != 1 || d.Streams[0].Partitions[0].HighWatermark != 0 {
			t.Errorf("got streams %+v, want the adopted one, with its record above the high watermark", d.Streams)
		}
	})
}

// A new drainer starts at offset 2, although this replica knows that the previous one had reached 9.
func TestBacklogAfterFailover(t *testing.T) {
	a, id := open(t, ""), metadata.PartitionID{Stream: "mqtt"}
	for range 10 {
		a.append(t, id, batch.Record{Value: []byte("v")})
	}
	log := a.store.Log(id)
	log.Release(9)
	log.Retain(2)
	check := func(who string, d status.PartitionDrain, records int64, atMost bool) {
		t.Helper()
		var sum api.Backlog
		sum.Add(a.backlog(log, &api.Partition{HighWatermark: 10, PartitionDrain: d}))
		if sum.Records != records || sum.AtMost != atMost {
			t.Errorf("%s: got %+v, want %d records and AtMost %t", who, sum, records, atMost)
		}
	}
	check("a follower", status.PartitionDrain{Cursor: -1}, 1, true)
	check("the drainer", status.PartitionDrain{Cursor: 2, Lag: 8, LagIsBound: true}, 1, true)
	check("the drainer, after a lookup has found nothing", status.PartitionDrain{Cursor: 2, Lag: 8}, 8, false)
}

func (siteWithImage) EffectiveConfig(c metadata.StreamConfig) metadata.StreamConfig { return c }

// After a failover or a restart, the high watermark is too low until other replicas respond. The backlog must not be 0
// then: a script may go on to wipe the disk.
func TestBacklogIncludesMaybeAcked(t *testing.T) {
	const self, other = standalone.Node, standalone.Node + 1
	for name, c := range map[string]struct {
		leader   metadata.NodeID // 0 if the metadata has not arrived
		released int64
		siteOnly bool
		want     string
	}{
		"a new leader":                {leader: self, want: "≤3"},
		"a follower of a dead one":    {leader: other, want: "≤3"},
		"no leader":                   {leader: metadata.NoNode, want: "≤3"},
		"the replica is not open":     {want: "≤3"},
		"some of them are drained":    {leader: self, released: 2, want: "≤1"},
		"all of them are drained":     {leader: self, released: 3, want: "0"},
		"the stream is never drained": {leader: self, siteOnly: true, want: "0"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store, id := newStore(t, vfstest.NewPowerCut(), 1), metadata.PartitionID{Stream: "s"}
				commitRecord(t, store, 0)
				commitRecord(t, store, 0)
				stream, _ := store.Stream(id.Stream)
				stream.Acks, stream.SiteOnly = metadata.AcksAll, metadata.Inverted(c.siteOnly)
				await.NoError(t, store.PutStream(stream))
				store.Log(id).Release(c.released)
				image := standalone.New(standalone.Config{Name: "a", Streams: []metadata.StreamConfig{stream}, Epoch: func(metadata.PartitionID) int32 { return 1 }}).Image()
				both := []metadata.NodeID{self, other}
				image.Streams[id.Stream].Partitions[0] = metadata.PartitionState{Leader: c.leader, LeaderEpoch: 1, Replicas: both, ISR: both}
				replicas := replica.NewManager(replica.Config{Store: store, MinInsync: controller.MinInsync})
				replicas.RestoreHighWatermark(id)
				if c.leader != 0 {
					await.NoError(t, replicas.Registered(self, standalone.Incarnation))
					await.NoError(t, replicas.Apply(image))
				}

				var d api.Document
				u := newUpstream(Config{File: &config.Config{}, Store: store, Site: siteWithImage{image: image}, Replicas: replicas, Logger: sinktest.Logger()})
				d.Uplink, d.Streams = u.uplinkStatus()
				if got := d.BacklogTotal().Count(); got != c.want {
					t.Errorf("got a backlog of %s, want %s: %+v", got, c.want, d.Streams)
				}
			})
		})
	}
}
