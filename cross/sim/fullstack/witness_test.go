package fullstack

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/mqtt"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// witnessPause is the average time between a witness's PUBACK and its next message.
const witnessPause = 250 * time.Millisecond

// witness is a device that stays with one gateway and one partition, has one QoS 1 message in flight, and notes how long it waits.
type witness struct {
	g         *gateway
	partition metadata.PartitionID
	topic     string

	waits   []span // from each attempt to publish until the next PUBACK, on any connection
	records []int  // the record that ended each wait
}

func (w *witness) String() string {
	return fmt.Sprint("witness-", w.g.name, w.partition.Partition)
}

// witnesses are the devices of a drill, and its consumer.
type witnesses struct {
	all       []*witness
	running   sync.WaitGroup
	arrivedAt map[int]time.Time // upstream, by record
}

// startWitnesses starts a witness for each gateway and partition. They run until ctx is canceled.
func (s *site) startWitnesses(ctx context.Context) *witnesses {
	ws := &witnesses{arrivedAt: map[int]time.Time{}}
	isServing := func(g *gateway) bool { return g.serving() != nil }
	router := s.gateways[slices.IndexFunc(s.gateways, isServing)].serving().routes.Router()
	for _, g := range s.gateways {
		for _, id := range s.partitions() {
			w := &witness{g: g, partition: id, topic: topicOf(router, id)}
			ws.all = append(ws.all, w)
			ws.running.Go(func() { w.run(ctx) })
		}
	}
	go func() {
		consumer := s.upstream.client(kgo.ConsumeTopics(s.stream.Name))
		defer consumer.Close()
		for ctx.Err() == nil {
			for _, r := range consumer.PollFetches(ctx).Records() {
				ws.arrivedAt[indexOf(r.Value)] = time.Now()
			}
		}
	}()
	return ws
}

// run publishes until ctx is canceled. A wait goes on until a message is acknowledged, on any connection.
func (w *witness) run(ctx context.Context) {
	w.waits = []span{{from: time.Now()}}
	for ctx.Err() == nil {
		w.runConnection(ctx)
		time.Sleep(faultStep)
	}
}

func (w *witness) runConnection(ctx context.Context) {
	s := w.g.s
	c, _, err := s.connect(w.g.serving(), w.String(), false)
	if err != nil {
		return
	}
	defer c.Close()
	for ctx.Err() == nil && w.publish(c) == nil {
		if retry.Sleep(ctx, s.upTo(2*witnessPause)) == nil {
			w.waits = append(w.waits, span{from: time.Now()})
		}
	}
}

func (w *witness) publish(c *client) error {
	s := w.g.s
	r, n := s.ledger.add(fmt.Sprint(w, " at ", c.LocalAddr()), w.partition)
	if err := c.publish(w.topic, r.Value); err != nil {
		return err
	}
	s.recordAck(n, metadata.AcksNone)
	w.waits[len(w.waits)-1].to = time.Now()
	w.records = append(w.records, n)
	return nil
}

// topicOf returns an MQTT topic that is routed to a partition of the main stream.
func topicOf(router *mqtt.Router, id metadata.PartitionID) string {
	for n := 0; ; n++ {
		if topic := fmt.Sprint(id.Stream, "/", n, "/value"); router.PartitionOf(topic) == id {
			return topic
		}
	}
}

// drainWaits returns the time from each PUBACK until the record, or a later one, was upstream. That covers acks=1, with which a
// failover may lose some.
func (ws *witnesses) drainWaits(w *witness) []span {
	waits := make([]span, len(w.records))
	var next time.Time
	for i := len(waits) - 1; i >= 0; i-- {
		if at, ok := ws.arrivedAt[w.records[i]]; ok {
			next = at
		}
		waits[i] = span{w.waits[i].to, next}
	}
	return waits
}

// longest returns the longest of some waits. One without an end lasts until now, and one that overlaps the outage counts from its
// end.
func longest(waits []span, outage span) (worst span) {
	for _, w := range waits {
		if w.to.IsZero() {
			w.to = time.Now()
		}
		if w.from.Before(outage.to) && w.to.After(outage.from) {
			w.from = outage.to
		}
		if w.length() > worst.length() {
			worst = w
		}
	}
	return worst
}

func (s span) length() time.Duration { return s.to.Sub(s.from) }
