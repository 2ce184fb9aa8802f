package mqttsink

import (
	"slices"
	"testing"
	"time"

	"cistern/bridge/drain/replay"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

// replayLog is a replay.Log without a time index.
type replayLog struct{ *sinktest.Log }

func (replayLog) OffsetForTime(from, _ int64) int64 { return from }
func (replayLog) DeletedBefore() (time.Time, bool)  { return time.Time{}, false }

// After a rejected record, the sink remembers which offsets the broker has. That must not stop a later replay
// from sending its own records with the same offsets.
func TestReplaysDoNotShareOffsets(t *testing.T) {
	b := newRejectingBroker(t, func(_ int, p *packet.Publish) reply { return puback(p, packet.NotAuthorized) })
	log, s := sinktest.NewLog("s", 0).Fill(t, 1, 10), sink(t, b.config())
	sinktest.Start(t, s, sinktest.Setup{}, log).AwaitDrained(nil, log)
	for _, id := range []string{"first", "second"} {
		r := replay.New(replay.Config{ID: id, Sink: s, Sources: []replay.Source{{Log: replayLog{log}, End: 10}}})
		await.NoError(t, r.Run(await.Context(t)))
		if p := r.Progress(); p.Sent != 9 || p.Rejected != 1 {
			t.Errorf("got %+v, want 9 records sent and 1 rejected", p)
		}
	}
	if got, want := b.values(), slices.Repeat(log.Values(rejectedOffset), 3); !slices.Equal(got, want) {
		t.Errorf("the broker has %q, want %q", got, want)
	}
}
