package uplink

import (
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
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
	if got.HighWatermark != 3 || got.Cursor != -1 || b.Records != 3 || b.Bytes < 3*batch.HeaderLen || b.OldestSeconds < 3599 || b.OldestSeconds > 3700 {
		t.Errorf("partition with 3 records: got %+v, want them in the backlog, 1 hour old", got)
	}
	if d.Streams[0].Backlog != b || d.BacklogTotal() != b {
		t.Errorf("backlog of the stream: got %+v, want %+v", d.Streams[0].Backlog, b)
	}

	// The age of the backlog is that of the first undrained record.
	a.append(t, p, batch.Record{Key: []byte("t"), Timestamp: time.Now().UnixMilli()})
	part := got
	part.HighWatermark, part.Cursor, part.Lag = 4, 3, 1
	if b := a.backlog(a.store.Log(p), &part, time.Now()); b.Records != 1 || b.OldestSeconds > 60 {
		t.Errorf("backlog after 3 of 4 records were drained: got %+v, want 1 new record", b)
	}
	part.Cursor, part.Lag = 4, 0
	if b := a.backlog(a.store.Log(p), &part, time.Now()); b != (api.Backlog{OldestSeconds: -1}) {
		t.Errorf("backlog after all records were drained: got %+v, want none", b)
	}
}
