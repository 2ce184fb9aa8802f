package main

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestDeliveryCheck(t *testing.T) {
	reading := func(topic string, seq int64) *message {
		return &message{topic: topic, seq: seq, payload: fmt.Appendf(nil, `{"seq":%d}`, seq)}
	}
	early, a, b, other := reading("a", 1), reading("a", 2), reading("a", 3), reading("b", 1)
	published := []*message{early, a, b, other}
	expected := published[1:]
	for name, test := range map[string]struct {
		received []*message
		wantErr  bool
	}{
		"in order":                     {[]*message{a, b, other}, false},
		"devices interleaved":          {[]*message{a, other, b}, false},
		"from before the subscription": {published, false},
		"lost":                         {[]*message{a, other}, true},
		"duplicated":                   {[]*message{a, b, other, b}, true},
		"swapped":                      {[]*message{b, a, other}, true},
		"never published":              {[]*message{a, b, other, reading("b", 2)}, true},
	} {
		var log deliveryLog
		for _, m := range test.received {
			log.record(delivery{m.topic, string(m.payload)})
		}
		if err := log.verify(published, expected); (err != nil) != test.wantErr {
			t.Errorf("%s: got error %v, wantErr %v", name, err, test.wantErr)
		}
	}
}

// A duplicate that follows the last message's commit is noticed, and does not change the message's latency.
func TestLateDuplicate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &message{topic: "a", seq: 1, payload: []byte(`{"seq":1}`)}
		messages := []*message{m}
		var log deliveryLog
		receive := func() { log.record(delivery{m.topic, string(m.payload)}) }
		first := time.Now()
		receive()
		time.AfterFunc(time.Second, receive)
		if err := log.await(t.Context(), messages); err != nil {
			t.Fatal(err)
		}
		if !m.arrived.Equal(first) {
			t.Errorf("arrived at %v, want %v", m.arrived, first)
		}
		if log.verify(messages, messages) == nil {
			t.Error("the duplicate was not noticed")
		}
	})
}
