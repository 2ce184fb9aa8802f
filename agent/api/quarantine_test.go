package api

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"cistern/gossip"
)

// The warning names the streams, the reasons, the newest record, and the retries under way. It ends
// when the quarantine is empty.
func TestQuarantineDetail(t *testing.T) {
	a := &Quarantine{Records: 3601, Streams: map[string]int64{"mqtt": 3600, "alarms": 1}, Reason: "too large"}
	d := &Document{Quarantine: a}
	var h Health
	var j Warner
	detail := func(want string) {
		t.Helper()
		j.Warn(&h, d)
		i := slices.IndexFunc(h.Active(), func(a ActiveWarning) bool { return a.Code == Quarantined })
		if i < 0 && want != "" || i >= 0 && h.Active()[i].Detail != want {
			t.Errorf("got %+v, want the detail %q", h.Active(), want)
		}
	}
	const where = "1 record of alarms, 3,600 records of mqtt"
	detail(where + "; the latest because of: too large")
	a.Key = "plant/line-1"
	a.Reasons = []Refusal{{Reason: "INVALID_RECORD", Records: 1}, {Reason: "MESSAGE_TOO_LARGE", Records: 3600}}
	a.Retries = []Retry{{Partition: "mqtt/3", Records: 20, State: "draining"}, {Partition: "mqtt/4", Records: 1, State: "stopped", Error: "no right"}}
	detail(where + `, 3,600 for MESSAGE_TOO_LARGE, 1 for INVALID_RECORD; the latest, of "plant/line-1", because of: too large` +
		"; being sent again: 20 records of mqtt/3, 1 record of mqtt/4 (stopped: no right)")
	d.Quarantine = &Quarantine{Problem: "no right"}
	detail("the quarantine can't be opened: no right")
	d.Quarantine = nil
	detail("")
	d.Site = &Site{Members: []Member{{Name: "gateway-1", Self: true, State: MemberAlive, Meta: gossip.Meta{HasQuarantine: true}},
		{Name: "gateway-2", State: MemberAlive, Meta: gossip.Meta{HasQuarantine: true}}, {Name: "gateway-3", State: MemberDead, Meta: gossip.Meta{HasQuarantine: true}}}}
	detail("at gateway-2")
}

// With many reasons only refusalsMax entries are kept, and their sum has all records.
func TestRefusalsAreBounded(t *testing.T) {
	var all []Refusal
	for i := range 1000 {
		at := time.Unix(int64(i*7%1000), 0)
		all = AddRefusal(all, Refusal{Reason: fmt.Sprint("R", i%50), Detail: fmt.Sprint(i), Records: 2, Last: at})
		sum := int64(0)
		for _, r := range all {
			sum += r.Records
		}
		isSorted := slices.IsSortedFunc(all, func(a, b Refusal) int { return a.Last.Compare(b.Last) })
		if len(all) > refusalsMax || sum != int64(2*i+2) || !isSorted {
			t.Fatalf("after %d refusals: got %+v, want at most %d entries, sorted, with all records", i+1, all, refusalsMax)
		}
	}
	if newest := all[len(all)-1]; newest.Last.Unix() != 999 {
		t.Errorf("got %+v as the last entry, want the newest", newest)
	}
}
