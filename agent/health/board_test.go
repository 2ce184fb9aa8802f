package health

import (
	"testing"

	"cistern/agent/api"
	"cistern/firmware/board"
	"cistern/firmware/hardware"
)

func TestPatternOf(t *testing.T) {
	for _, test := range []struct {
		codes []api.Code
		want  board.Pattern
	}{
		{nil, board.OK},
		{[]api.Code{api.ClockUnsynced, api.NoUplinkConfigured}, board.OK},
		{[]api.Code{api.UplinkDown}, board.NoUplink},
		{[]api.Code{api.GatewayInactive, api.UplinkDown}, board.SiteProblem},
		{[]api.Code{api.DiskNearlyFull, api.GatewayInactive}, board.DiskProblem},
		{[]api.Code{api.StoreFailed, api.GatewayInactive}, board.Failing},
	} {
		var active []api.ActiveWarning
		for _, c := range test.codes {
			active = append(active, api.ActiveWarning{Warning: c.Warning()})
		}
		if got := patternOf(active); got != test.want {
			t.Errorf("%v: %s, want %s", test.codes, got, test.want)
		}
	}
}

// TestCountWear checks that each SD card has its own total of bytes written, which carries on after a restart
// or when the card is reinserted. An unchanged total is not stored again.
func TestCountWear(t *testing.T) {
	a := newReporter(t)
	for i, step := range []struct {
		cid           string
		written, want int64
		storesSum     bool // of card a
	}{{"a", 10, 10, true}, {"a", 30, 30, true}, {"b", 3, 3, false}, {"a", 35, 35, true}, {"a", 35, 35, false}} {
		before := string(a.store.State().Get("wear/cid-a"))
		d := hardware.Disk{CID: step.cid, BytesWritten: step.written}
		a.countWear(&d, new(hardware.Report), 0)
		if d.WrittenTotal != step.want {
			t.Errorf("step %d: got %d bytes, want %d", i, d.WrittenTotal, step.want)
		}
		if stored := before != string(a.store.State().Get("wear/cid-a")); stored != step.storesSum {
			t.Errorf("step %d: got sum of card a stored %v, want %v", i, stored, step.storesSum)
		}
	}
}
