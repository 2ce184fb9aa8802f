package main

import (
	"strings"
	"testing"

	"cistern/cross/internal/dataset"
	"cistern/cross/internal/rig"
)

// The final table relies on the sequence numbers in the payloads.
func TestReplayNumbersEachTopic(t *testing.T) {
	a, b := dataset.Reading{Machine: "m", Item: "a"}, dataset.Reading{Machine: "m", Item: "b"}
	next, ledger := replay(&dataset.Set{Readings: []dataset.Reading{a, a, b}}), rig.NewLedger()
	for i, want := range []struct {
		topic string
		seq   int64
	}{{"shop/m/a", 1}, {"shop/m/a", 2}, {"shop/m/b", 1}, {"shop/m/a", 3}} {
		topic, seq, payload := next(ledger.Next)
		inPayload, err := rig.Sequence(payload)
		if topic != want.topic || seq != want.seq || inPayload != want.seq {
			t.Fatalf("message %d: got %s number %d with payload %s (%v), want %s number %d", i, topic, seq, payload, err, want.topic, want.seq)
		}
		ledger.Published(topic, seq, payload)
	}
}

func TestPlainScreenHasNoEscapeSequences(t *testing.T) {
	var out strings.Builder
	s := &screen{out: &out}
	s.heading("heading")
	s.live("first")
	s.progress("second", 1, 2)
	s.note("note %d", 1)
	s.table(rig.Result{Lost: 1, Example: "lost: t number 2"})
	text := out.String()
	if strings.ContainsAny(text, "\x1b\r") {
		t.Errorf("got escape sequences in %q, want none", text)
	}
	for _, want := range []string{"▸ heading", "first", "second", "note 1", "✗ messages were lost, duplicated or reordered; lost: t number 2"} {
		if !strings.Contains(text, want) {
			t.Errorf("want %q in\n%s", want, text)
		}
	}
}

func TestFormatCount(t *testing.T) {
	for n, want := range map[int64]string{0: "0", 999: "999", 1000: "1,000", 1234567: "1,234,567", -1234: "-1,234"} {
		if got := formatCount(n); got != want {
			t.Errorf("count(%d) = %s, want %s", n, got, want)
		}
	}
}
