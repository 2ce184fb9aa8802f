package fanout

import (
	"log/slog"
	"strconv"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/interest"
	"cistern/bridge/mqtt/relay"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// testOrigin is a gateway with publishers, and a real relay. The test decides when its records are stored, when it learns
// their results and, unless it is the subscribers' gateway, when its messages arrive. Unlike a real one, it knows of each
// subscription at once.
type testOrigin struct {
	id    uint64
	to    *Fanout
	relay *relay.Relay

	uncommitted map[int][]*batch.Record // by partition
	results     []testResult
	inTransit   []record.Live
	sent, lost  map[metadata.PartitionID]uint64 // the last message, and the last one before the connection failed
}

type testResult struct {
	partition int
	end       int64
	err       error
}

// noRecords is an interest.Records that flushes nothing, so subscriptions overtake all uncommitted records.
type noRecords struct{}

func (noRecords) Flush(func(string) bool) []<-chan struct{} { return nil }

func newTestInterest() *interest.Registry {
	r := interest.New()
	r.SetRecords(noRecords{})
	return r
}

func newTestOrigin(to *Fanout, id uint64) *testOrigin {
	o := &testOrigin{id: id, to: to, uncommitted: map[int][]*batch.Record{}, sent: map[metadata.PartitionID]uint64{}, lost: map[metadata.PartitionID]uint64{}}
	o.relay = relay.New(relay.Config{Interest: to.c.Interest, Missed: new(metrics.Counter), Logger: slog.New(slog.DiscardHandler)})
	o.relay.SetReceiver(o)
	return o
}

func testRecord(topic, payload string, qos byte, retain bool) *batch.Record {
	r := &batch.Record{Key: []byte(topic), Value: []byte(payload), Timestamp: time.Now().UnixMilli()}
	if qos != 1 {
		r.Headers = append(r.Headers, batch.RecordHeader{Key: record.HeaderQoS, Value: []byte(strconv.Itoa(int(qos)))})
	}
	if retain {
		r.Headers = append(r.Headers, batch.RecordHeader{Key: record.HeaderRetain, Value: []byte("1")})
	}
	return r
}

func (o *testOrigin) publish(partition int, client string, r *batch.Record) {
	from := ingest.Sender{Client: client, Topic: string(r.Key), IsQuiet: true, IsLive: record.QoS(r) < 2 && !record.IsResend(r)}
	o.relay.Watch(partitionOf(partition)).Queued(from, r)
	o.uncommitted[partition] = append(o.uncommitted[partition], r)
}

// take removes up to n uncommitted records. The caller must call addResult for each.
func (o *testOrigin) take(partition, n int) []*batch.Record {
	all := o.uncommitted[partition]
	n = min(n, len(all))
	o.uncommitted[partition] = all[n:]
	return all[:n]
}

func (o *testOrigin) addResult(partition int, end int64, err error) {
	o.results = append(o.results, testResult{partition, end, err})
}

// report lets the origin learn the results so far.
func (o *testOrigin) report() {
	for _, r := range o.results {
		o.relay.Watch(partitionOf(r.partition)).Completed(1, r.end, r.err)
	}
	o.results = nil
}

// Receive implements relay.Receiver.
func (o *testOrigin) Receive(l record.Live) {
	l.Origin = o.id
	l.After = max(l.After, o.lost[l.Partition])
	o.sent[l.Partition] = max(o.sent[l.Partition], l.Number)
	o.inTransit = append(o.inTransit, l)
	if o.id == record.LocalOrigin {
		o.transmit(1)
	}
}

// Disconnected implements relay.Receiver.
func (o *testOrigin) Disconnected(uint64) {}

// transmit lets up to n messages and reports arrive.
func (o *testOrigin) transmit(n int) {
	n = min(n, len(o.inTransit))
	for _, l := range o.inTransit[:n] {
		o.to.Receive(l)
	}
	o.inTransit = o.inTransit[n:]
}

// disconnect loses what is in transit, as a failed connection does.
func (o *testOrigin) disconnect() {
	o.inTransit = nil
	for id, last := range o.sent {
		o.lost[id] = last
	}
	o.to.Disconnected(o.id)
}
