package fullstack

import (
	"testing"
	"time"
)

// The exception for an offline partition must not hide other reorderings.
func TestOfflinePartitionExcusesOnlyItsMessages(t *testing.T) {
	for name, test := range map[string]struct {
		older, newer sentMessage
		wantExcused  bool
	}{
		"a local message in an offline partition": {sentMessage{local: true}, sentMessage{wasOffline: true}, true},
		"a local message in a working partition":  {sentMessage{local: true}, sentMessage{}, false},
		"another command":                         {sentMessage{wasOffline: true}, sentMessage{wasOffline: true}, false},
	} {
		d := &subscriber{id: "press", hasSession: true, seen: []delivery{{n: 1, id: "1"}, {n: 0, id: "0"}}}
		s := &site{counts: map[string]int{}}
		s.traffic.sent = []*sentMessage{&test.older, &test.newer}
		for i, m := range s.traffic.sent {
			m.topic, m.recipient = d.topic(), d
			m.from = time.Unix(int64(i), 0)
			m.acceptedBy = m.from
		}
		if err := s.checkArrival(d, 1); (err == nil) != test.wantExcused {
			t.Errorf("a command overtakes %s: got %v, want excused=%t", name, err, test.wantExcused)
		}
	}
}
