package forward

import (
	"encoding/binary"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// batch returns a Kafka client's batch containing record n.
func (g *testGateway) batch(n int64, producer batch.Producer) []byte {
	b := batch.NewBuilder(metadata.CodecNone)
	if _, err := b.Append(&batch.Record{Value: binary.BigEndian.AppendUint64(nil, uint64(n))}); err != nil {
		g.t.Fatal(err)
	}
	one, err := b.AppendTo(nil, producer)
	if err != nil {
		g.t.Fatal(err)
	}
	return one
}

// deliver sends record n as a Kafka client's batch.
func (g *testGateway) deliver(p metadata.PartitionID, n int64, producer batch.Producer) *replica.Append {
	g.t.Helper()
	done := make(chan *replica.Append, 1)
	g.f.Deliver([]*replica.Append{{Partition: p, Batch: g.batch(n, producer), Acks: metadata.AcksAll, Done: func(a *replica.Append) { done <- a }}})
	return await.Value(g.t, done, "a response to a batch")
}

// While the leader is failing, batches without a producer ID wait for it. Those with one get the error, since
// their client will resend them.
func TestClientsOfFailedLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 1, "s")
		p, producer := metadata.PartitionID{Stream: "s"}, batch.Producer{ID: replica.NewClientID()}
		synctest.Wait()
		g.image.Streams["s"].Partitions[0] = metadata.PartitionState{Leader: 1, ISR: []metadata.NodeID{1}}
		if a := g.deliver(p, 1, batch.NoProducer); a.Err != nil {
			t.Fatal(a.Err)
		}
		g.setLeaderError(replica.ErrNotLeader)
		waiting := g.send(p, 2, metadata.AcksAll)
		if a := g.deliver(p, 3, producer); !errors.Is(a.Err, replica.ErrNotLeader) {
			t.Errorf("batch with a producer id: %v, want ErrNotLeader", a.Err)
		}
		g.setLeaderError(nil)
		await.NoError(t, await.Value(t, waiting, "the batch without a producer id").Err)
		if a := g.deliver(p, 3, producer); a.Err != nil {
			t.Error(a.Err)
		}
		g.wantRecords(p, 3)
	})
}

// Batches are rejected immediately if they would have to wait for other gateways.
// Otherwise every one of the client's retries would be stored.
func TestClientsWithoutReplicas(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 2, "s")
		p := metadata.PartitionID{Stream: "s"}
		state := &g.image.Streams["s"].Partitions[0]
		for _, c := range []struct {
			leader metadata.NodeID
			isr    []metadata.NodeID
			want   error
		}{
			{metadata.NoNode, nil, replica.ErrNoLeader},
			{1, []metadata.NodeID{1}, replica.ErrNotEnoughReplicas},
			{1, []metadata.NodeID{1, 2}, nil},
		} {
			state.Leader, state.ISR = c.leader, c.isr
			if a := g.deliver(p, 1, batch.NoProducer); !errors.Is(a.Err, c.want) {
				t.Errorf("leader %d, in sync %v: %v, want %v", c.leader, c.isr, a.Err, c.want)
			}
		}
		if a := g.deliver(metadata.PartitionID{Stream: "other"}, 1, batch.NoProducer); !errors.Is(a.Err, replica.ErrUnknownPartition) {
			t.Errorf("unknown stream: %v, want ErrUnknownPartition", a.Err)
		}
		g.wantRecords(p, 1)
	})
}

// A partition gets stuck while a client's batch is queued. The client gets an error, which frees its
// connection for other partitions, and the batch is stored exactly once when the partition recovers.
func TestClientOfStuckPartition(t *testing.T) {
	for cause, want := range map[error]error{replica.ErrNotEnoughReplicas: replica.ErrNotEnoughReplicasAfterAppend, replica.ErrNoLeader: replica.ErrUnreachable} {
		synctest.Test(t, func(t *testing.T) {
			g, p := newGateway(t, 2, "s"), metadata.PartitionID{Stream: "s"}
			g.image.Streams["s"].Partitions[0] = metadata.PartitionState{Leader: 1, ISR: []metadata.NodeID{1, 2}}
			g.setLeaderError(cause)
			began := time.Now()
			if a := <-g.send(p, 1, metadata.AcksAll); !errors.Is(a.Err, want) {
				t.Errorf("got %v, want %v", a.Err, want)
			}
			if took := time.Since(began); took > RejectAfter+MaxBackoff {
				t.Errorf("after %v the client waited for %s", cause, took)
			}
			g.setLeaderError(nil)
			g.wantRecords(p, 1)
		})
	}
}

// A batch with weak acks would wait behind one that lacks replicas. Its client would get an error and resend it, so
// the queue would grow without limit.
func TestWeakAcksBehindStuckBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, p := newGateway(t, 2, "s"), metadata.PartitionID{Stream: "s"}
		synctest.Wait()
		stream := g.image.Streams["s"]
		stream.Config.Acks = metadata.AcksLeader
		stream.Partitions[0] = metadata.PartitionState{Leader: 1, ISR: []metadata.NodeID{1, 2}}
		g.setLeaderError(replica.ErrNotEnoughReplicas)
		<-g.send(p, 1, metadata.AcksAll)
		if a := <-g.send(p, 2, metadata.AcksLeader); a.Err == nil || errors.Is(a.Err, replica.ErrNotEnoughReplicasAfterAppend) {
			t.Errorf("got %v, want the batch to be rejected", a.Err)
		}
		g.setLeaderError(nil)
		g.wantRecords(p, 1)
	})
}

// send submits a batch containing record n and returns a channel that receives the response.
func (g *testGateway) send(p metadata.PartitionID, n int64, acks metadata.Acks) <-chan *replica.Append {
	done := make(chan *replica.Append, 1)
	g.f.Deliver([]*replica.Append{{Partition: p, Batch: g.batch(n, batch.NoProducer), Acks: acks, Done: func(a *replica.Append) { done <- a }}})
	return done
}

// The response to a batch also acknowledges the batches before it, so no attempt may use weaker acks than an
// earlier batch or the stream does.
func TestAcksAreNeverWeakened(t *testing.T) {
	const none, leader, all = metadata.AcksNone, metadata.AcksLeader, metadata.AcksAll
	for _, c := range []struct {
		stream        metadata.Acks
		clients, want []metadata.Acks
	}{
		{all, []metadata.Acks{none, leader, all}, []metadata.Acks{all, all, all}},
		{leader, []metadata.Acks{none, all, none, leader}, []metadata.Acks{leader, all, all, all}},
		{none, []metadata.Acks{none, leader, none}, []metadata.Acks{none, leader, leader}},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := newGateway(t, 2, "s")
			synctest.Wait()
			stream := g.image.Streams["s"]
			stream.Config.Acks, stream.Partitions[0].Leader, stream.Partitions[0].ISR = c.stream, 1, []metadata.NodeID{1, 2}
			g.setLeaderError(errNoResponse)
			var got []metadata.Acks
			for i, acks := range c.clients {
				g.send(metadata.PartitionID{Stream: "s"}, int64(i+1), acks)
				got = append(got, g.pending[i].Acks)
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("stream with acks %d, clients with %v: sent with %v, want %v", c.stream, c.clients, got, c.want)
			}
		})
	}
}
