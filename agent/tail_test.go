package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

func (a *Agent) publish(t *testing.T, partition int32, topic, value string) {
	t.Helper()
	a.append(t, metadata.PartitionID{Stream: "mqtt", Partition: partition}, batch.Record{
		Key: []byte("k"), Value: []byte(value), Headers: []batch.RecordHeader{{Key: "mqtt.topic", Value: []byte(topic)}},
	})
}

const twoPartitions = "[[stream]]\nname = 'mqtt'\npartitions = 2\n"

// tailed returns the records of a tail that terminates on its own.
func tailed(t *testing.T, a *Agent, q api.TailQuery) (lines []string) {
	t.Helper()
	err := a.status.Gatherer.Tail(t.Context(), q, func(r *api.TailRecord) error {
		lines = append(lines, fmt.Sprintf("%d/%d %s=%s", r.Partition, r.Offset, r.Topic, *r.Value))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return lines
}

func TestTail(t *testing.T) {
	a := open(t, twoPartitions)
	a.publish(t, 0, "a/x", "1")
	a.publish(t, 1, "b/x", "2")
	a.publish(t, 0, "a/y", "3")
	for _, test := range []struct {
		q    api.TailQuery
		want []string
	}{
		{api.TailQuery{Filter: "#", Beginning: true}, []string{"0/0 a/x=1", "0/1 a/y=3", "1/0 b/x=2"}},
		{api.TailQuery{Filter: "+/x", Beginning: true}, []string{"0/0 a/x=1", "1/0 b/x=2"}},
		{api.TailQuery{Filter: "#", Beginning: true, Limit: 2, Follow: true}, []string{"0/0 a/x=1", "0/1 a/y=3"}},
		{api.TailQuery{Filter: "a/#", Last: 1}, []string{"0/1 a/y=3"}},
		{api.TailQuery{Filter: "a/#", Last: 9}, []string{"0/0 a/x=1", "0/1 a/y=3"}},
		{api.TailQuery{Filter: "b/x", Last: 1, Limit: 1, Follow: true}, []string{"1/0 b/x=2"}},
		{api.TailQuery{Filter: "#"}, nil},
		{api.TailQuery{Filter: "c", Beginning: true}, nil},
	} {
		if got := tailed(t, a, test.q); !slices.Equal(got, test.want) {
			t.Errorf("%+v: got %q, want %q", test.q, got, test.want)
		}
	}
	emitErr := errors.New("the connection is closed")
	err := a.status.Gatherer.Tail(t.Context(), api.TailQuery{Filter: "#", Beginning: true}, func(*api.TailRecord) error { return emitErr })
	if !errors.Is(err, emitErr) {
		t.Errorf("got error %v, want %v", err, emitErr)
	}
}

// Kafka clients may store records without a topic.
func TestTailWithoutTopic(t *testing.T) {
	a := open(t, "")
	a.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Value: []byte("1")})
	for filter, want := range map[string][]string{"#": {"0/0 =1"}, "+": nil} {
		if got := tailed(t, a, api.TailQuery{Filter: filter, Beginning: true}); !slices.Equal(got, want) {
			t.Errorf("filter %s: got %q, want %q", filter, got, want)
		}
	}
}

func TestTailFollows(t *testing.T) {
	a := open(t, twoPartitions)
	a.publish(t, 0, "a", "before")
	ctx, cancel := context.WithCancel(t.Context())
	got, done := make(chan string), make(chan error, 1)
	go func() {
		done <- a.status.Gatherer.Tail(ctx, api.TailQuery{Filter: "#", Beginning: true, Follow: true}, func(r *api.TailRecord) error {
			got <- *r.Value
			return nil
		})
	}()
	if v := <-got; v != "before" {
		t.Fatalf("got %q, want the earlier record", v)
	}
	for i := range 20 {
		want := fmt.Sprint(i)
		a.publish(t, int32(i%2), "a", want)
		if v := <-got; v != want {
			t.Fatalf("got %q, want %q", v, want)
		}
	}
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("got error %v, want %v", err, context.Canceled)
	}
}
