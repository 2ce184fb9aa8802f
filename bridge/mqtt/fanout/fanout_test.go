package fanout

import (
	"errors"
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

// Scan sees the messages that a subscriber would get, and fails only if it can't tell which those are.
func TestScanSkipsGaps(t *testing.T) {
	site, f := newFakeSite(1)
	for _, payload := range []string{"deleted", "a", "lost", "b"} {
		site.commit(payload)
	}
	log := site.logs[0]
	log.start = 1
	log.lost[2] = true
	var got []string
	scan := func() error {
		return f.Scan(t.Context(), site.partitions()[0], 0, func(string) bool { return true }, func(m *record.Message) { got = append(got, string(m.Payload)) })
	}
	if err, want := scan(), []string{"a0", "b0"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q and error %v, want %q", got, err, want)
	}
	log.down = true
	if err := scan(); !errors.Is(err, errDown) {
		t.Errorf("while the log is down: got error %v, want %v", err, errDown)
	}
}
