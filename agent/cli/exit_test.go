package cli

import (
	"io"
	"testing"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/bridge/kafka"
	"cistern/gossip/base/fault"
)

func TestExitCodeFollowsErrorClass(t *testing.T) {
	busy := &api.ProblemDetails{Code: fault.Unavailable}
	for name, c := range map[string]struct {
		err  error
		want int
	}{
		"invalid":            {&api.ProblemDetails{Code: fault.Invalid}, 2},
		"unclassified":       {io.EOF, 1},
		"not running":        {api.ErrNotRunning, 3},
		"try again":          {busy, 9},
		"with a hint":        {fault.WithHint(busy, "wait"), 9},
		"Kafka is down":      {fleet.Explain(&kafka.Config{Brokers: []string{"b"}}, "t", kafka.ErrNoBroker), 9},
		"first step":         {afterChanges(0, withHint(busy, "wait")), 9},
		"second step":        {afterChanges(1, withHint(busy, "wait")), 8},
		"hangup in a change": {fault.OutcomeUnknown.Wrap(api.ErrHungUp), 8},
		"pause in doubt":     {checkFailed([]api.DrainedAt{{Code: fault.OutcomeUnknown}, {Code: fault.Unavailable}}, "pause"), 8},
	} {
		if got := printError(io.Discard, c.err); got != c.want {
			t.Errorf("%s: got exit status %d, want %d", name, got, c.want)
		}
	}
}

func TestUnchangedKeepsHint(t *testing.T) {
	if got := classify(unchanged(fault.WithHint(io.EOF, "wait"))).hint; got != "wait" {
		t.Errorf("got the hint %q, want the original one", got)
	}
}
