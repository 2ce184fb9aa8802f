package mqttsink

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

// The records between skipped ones keep their IDs, and only the rejected one is dead-lettered.
func TestSkippedRecords(t *testing.T) {
	b := newRejectingBroker(t, func(_ int, p *packet.Publish) reply { return puback(p, packet.NotAuthorized) })
	junk := []int64{0, 2, 4, 6, 7, 9, 11}
	log := sinktest.NewLog("s", 0)
	log.Key = func(offset int64) []byte { return fmt.Append(nil, "junk/", slices.Contains(junk, offset)) }
	g := sinktest.Start(t, sink(t, b.config()), sinktest.Setup{}, log)
	await.NoError(t, g.Drainer.Pause(t.Context(), log.ID, true))
	log.Fill(t, 3, 4)
	_, err := g.Drainer.SkipMatching(t.Context(), log.ID, status.SkipFilter{Topic: "+/true", Ranges: []drain.Range{{To: 12}}}, "a test")
	await.NoError(t, err)
	await.NoError(t, g.Drainer.Pause(t.Context(), log.ID, false))
	g.AwaitDrained(nil, log)
	g.Stop()

	if got, want := b.values(), log.Values(append(junk, rejectedOffset)...); !slices.Equal(got, want) {
		t.Errorf("the broker has %q, want %q", got, want)
	}
	for _, m := range b.accepted {
		if _, offset, _ := strings.Cut(m.value, "@"); !strings.HasSuffix(m.user[record.HeaderID], "/"+offset) {
			t.Errorf("%s has the ID %s", m.value, m.user[record.HeaderID])
		}
	}
	if s := g.Drainer.Status().Partitions[0]; s.Skipped != 7 || s.DeadLettered != 1 {
		t.Errorf("got %d skipped and %d dead-lettered records, want 7 and 1", s.Skipped, s.DeadLettered)
	}
}
