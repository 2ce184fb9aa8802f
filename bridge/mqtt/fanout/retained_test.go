package fanout

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"

	"cistern/bridge/mqtt/message"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
)

// stalled is a Subscriber without room.
type stalled struct{}

func (stalled) Deliver(*message.Message, Delivery) bool { return false }
func (stalled) Flush()                                  {}

// A client takes no messages. There is one list of topics with retained messages for it, not one
// for each subscription.
func TestRetainedTopicsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestIndex()
		for n := range 100 {
			x.Observe(&message.Message{Topic: fmt.Sprintf("a/%d", n)})
		}
		log := newTestLog()
		f := New(Config{Logs: func(metadata.PartitionID) (Log, error) { return log, nil }, Retained: x, Memory: noLimit{}, Logger: slog.New(slog.DiscardHandler)})
		r := f.Join(stalled{}, "", nil)
		for _, filter := range []string{"#", "+/#", "a/#", "a/+", "+/+", "+/+/#"} {
			if err := r.Subscribe(packet.Subscription{Filter: filter}, []metadata.PartitionID{{Stream: "s"}}); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		topics := 0
		for _, m := range r.retained {
			topics += len(m.topics)
		}
		if len(r.retained) != 6 || topics != 100 {
			t.Errorf("%d subscriptions wait with %d topics, want 6 with 100", len(r.retained), topics)
		}
		r.Leave()
		f.Wait()
	})
}

// There are very many topics with retained messages. For a client that takes none, only a part of
// the topics is listed. A client that takes messages gets each of them once.
func TestManyRetainedTopics(t *testing.T) {
	testManyRetainedTopics(t, noLimit{}, topicsMax)
	testManyRetainedTopics(t, noMemory{}, topicsMin)
}

// noMemory is a packet.Budget that is used up.
type noMemory struct{ noLimit }

func (noMemory) Reserve(int) bool { return false }

func testManyRetainedTopics(t *testing.T, lists packet.Budget, listed int) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestIndex()
		const topics = 2*topicsMax + 1
		for n := range topics {
			x.Observe(&message.Message{Topic: fmt.Sprintf("a/%d", n), Payload: fmt.Append(nil, n)})
		}
		f := New(Config{Retained: x, Memory: noLimit{}, Lists: lists, Logger: slog.New(slog.DiscardHandler)})
		b := &inbox{}
		refusing, reader := f.Join(stalled{}, "", nil), f.Join(b, "", nil)
		for _, r := range []*Reader{refusing, reader} {
			if err := r.Subscribe(packet.Subscription{Filter: "#"}, nil); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		if n := cap(refusing.retained[0].topics); n > 2*listed {
			t.Errorf("a list of %d topics for a client that takes no messages, want at most %d", n, 2*listed)
		}
		slices.Sort(b.all)
		if got := len(slices.Compact(b.all)); got != topics || len(b.all) != topics {
			t.Errorf("got %d messages of %d topics, want %d of %d", len(b.all), got, topics, topics)
		}
		refusing.Leave()
		reader.Leave()
		f.Wait()
	})
}
