package warn

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
)

func TestHealth(t *testing.T) {
	var log bytes.Buffer
	now := time.Unix(1000, 0)
	h := &Health{Log: slog.New(slog.NewTextHandler(&log, nil)), Now: func() time.Time { return now }}
	if a := h.Active(); a == nil || len(a) != 0 || !api.Healthy(a) {
		t.Fatalf("before any warning: got %v, want an empty list", a)
	}

	h.Set(api.UplinkDown, "kafka:9092 refused")
	h.Set(api.DiskFull, "5 of 5 GiB")
	h.Set(api.UplinkDown, "kafka:9092 timed out")
	a := h.Active()
	if len(a) != 2 || a[0].Code != api.DiskFull || a[1].Detail != "kafka:9092 timed out" {
		t.Errorf("got %+v, want the worst first, with the latest detail", a)
	}
	if api.Healthy(a) {
		t.Error("Healthy with a full disk: got true, want false")
	}

	now = now.Add(90 * time.Second)
	h.Clear(api.DiskFull)
	h.Clear(api.DiskFull)
	h.Update(api.UplinkDown, false, "")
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
		now = now.Add(20 * time.Second)
		h.Update(api.UplinkDown, down, "EOF")
		return len(h.Active()) > 0
	}
	update(true)
	if update(false) {
		t.Error("the warning did not end after a single outage")
	}
	for range 5 {
		if !update(true) || !update(false) || h.Active()[0].Detail != "lost repeatedly: EOF" {
			t.Fatalf("got %+v, want the warning to stay active", h.Active())
		}
	}
	if !update(false) || update(false) {
		t.Error("the warning did not end after a minute")
	}
}
