package warn

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/status"
)

func outage(reason string) *api.Document {
	return &api.Document{Uplink: status.Uplink{State: status.UplinkDown, LastError: reason}}
}

func TestHealth(t *testing.T) {
	var log bytes.Buffer
	now := time.Unix(1000, 0)
	h := &Health{Log: slog.New(slog.NewTextHandler(&log, nil)), Now: func() time.Time { return now }}
	if a := h.Active(); a == nil || len(a) != 0 || !api.Healthy(a) {
		t.Fatalf("before any warning: got %v, want an empty list", a)
	}

	h.with(outage("refused"))
	a := h.Update(&Facts{Document: outage("timed out"), DiskFull: true})
	if len(a) != 2 || a[0].Code != api.DiskFull || !strings.Contains(a[1].Detail, "timed out") {
		t.Errorf("got %+v, want the worst first, with the latest detail", a)
	}
	if api.Healthy(a) {
		t.Error("Healthy with a full disk: got true, want false")
	}

	now = now.Add(90 * time.Second)
	h.with(&api.Document{})
	h.with(&api.Document{})
	if len(h.Active()) != 0 {
		t.Errorf("got %v after all warnings ended, want none", h.Active())
	}
	for text, times := range map[string]int{
		"level=WARN msg=\"the upstream is unreachable\" code=UPLINK_DOWN": 1,
		"level=ERROR msg=\"the disk is full\"":                            1,
		"level=INFO msg=\"warning ended: the disk is full":                1, "after=1m30s": 2, "timed out": 0,
	} {
		if got := strings.Count(log.String(), text); got != times {
			t.Errorf("%q is logged %d times, want %d:\n%s", text, got, times, log.String())
		}
	}
}

// A flapping connection keeps its warning while it is briefly up.
func TestFlappingConnection(t *testing.T) {
	now := time.Unix(1000, 0)
	h := &Health{Now: func() time.Time { return now }}
	update := func(down bool) (active bool) {
		now = now.Add(5 * time.Second)
		d := &api.Document{}
		if down {
			d = outage("EOF")
		}
		h.with(d)
		return len(h.Active()) > 0
	}
	update(true)
	if update(false) {
		t.Error("the warning did not end after a single outage")
	}
	for range 5 {
		if !update(true) || !update(false) {
			t.Fatalf("got %+v, want the warning to stay active", h.Active())
		}
	}
	if update(false) {
		t.Error("the warning did not end after 10 s")
	}
}
