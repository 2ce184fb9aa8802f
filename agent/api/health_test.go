package api

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"
)

func TestWarningsAreComplete(t *testing.T) {
	seen := map[Code]bool{}
	worst := map[Severity]int{Failing: 0, Warn: 1, Info: 2}
	last := 0
	for _, w := range Warnings {
		rank, known := worst[w.Severity]
		switch {
		case seen[w.Code]:
			t.Errorf("%s is defined twice", w.Code)
		case !known || rank < last:
			t.Errorf("%s: severity %q is unknown or out of order", w.Code, w.Severity)
		case w.Title == "" || !strings.HasSuffix(w.Advice, "."):
			t.Errorf("%s needs a title and advice in whole sentences", w.Code)
		case len(w.Advice) > 200 || strings.Count(w.Advice, ". ") > 1:
			t.Errorf("%s: the advice is longer than 200 characters or two sentences; put variable parts into the detail", w.Code)
		case w.Code != Code(strings.ToUpper(string(w.Code))):
			t.Errorf("%s is not in upper case", w.Code)
		}
		seen[w.Code], last = true, rank
	}
}

func TestHealth(t *testing.T) {
	var log bytes.Buffer
	now := time.Unix(1000, 0)
	h := &Health{Log: slog.New(slog.NewTextHandler(&log, nil)), Now: func() time.Time { return now }}
	if a := h.Active(); a == nil || len(a) != 0 || !Healthy(a) {
		t.Fatalf("before any warning: got %v, want an empty list", a)
	}

	h.Set(UplinkDown, "kafka:9092 refused")
	h.Set(DiskFullRefusing, "5 of 5 GiB")
	h.Set(UplinkDown, "kafka:9092 timed out")
	a := h.Active()
	if len(a) != 2 || a[0].Code != DiskFullRefusing || a[1].Detail != "kafka:9092 timed out" {
		t.Errorf("got %+v, want the worst first, with the latest detail", a)
	}
	if Healthy(a) {
		t.Error("Healthy with a full disk: got true, want false")
	}

	now = now.Add(90 * time.Second)
	h.Clear(DiskFullRefusing)
	h.Clear(DiskFullRefusing)
	h.Update(UplinkDown, false, "")
	if len(h.Active()) != 0 {
		t.Errorf("got %v after all warnings ended, want none", h.Active())
	}
	for text, times := range map[string]int{
		"level=WARN msg=\"the centre can't be reached\" code=UPLINK_DOWN": 1,
		"level=ERROR msg=\"the card is full\"":                            1,
		"level=INFO msg=\"warning ended: the card is full":                1, "after=1m30s": 2, "timed out": 0,
	} {
		if got := strings.Count(log.String(), text); got != times {
			t.Errorf("%q is logged %d times, want %d:\n%s", text, got, times, log.String())
		}
	}
}

// A connection that is lost repeatedly keeps its warning while it is up for a short time.
func TestFlappingConnection(t *testing.T) {
	now := time.Unix(1000, 0)
	h := &Health{Now: func() time.Time { return now }}
	update := func(isDown bool) (isActive bool) {
		now = now.Add(20 * time.Second)
		h.Update(UplinkDown, isDown, "EOF")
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
