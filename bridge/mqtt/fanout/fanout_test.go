package fanout

import (
	"slices"
	"testing"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
)

// A $SYS message is delivered to the matching subscriptions of connected clients.
func TestPublish(t *testing.T) {
	f := New(Config{Memory: &budget{}})
	for filter, want := range map[string][]string{
		"$SYS/#": {"1"}, "$SYS/uptime": {"1"}, "#": nil, "+/uptime": nil, "$SYS/+/x": nil,
	} {
		s := &inbox{}
		r := f.Join(s, "", nil)
		mustSubscribe(t, r, packet.Subscription{Filter: filter}, nil)
		f.Publish(&record.Message{Topic: "$SYS/uptime", Payload: []byte("1")})
		r.Leave()
		f.Publish(&record.Message{Topic: "$SYS/uptime", Payload: []byte("1")})
		if !slices.Equal(s.all, want) {
			t.Errorf("%s got %q, want %q", filter, s.all, want)
		}
	}
}
