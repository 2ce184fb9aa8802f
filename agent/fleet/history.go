package fleet

import (
	"time"

	"cistern/agent/api"
)

// Limits of the history. A series takes 4.6 kB.
const (
	HistoryStep   = 5 * time.Minute
	HistoryPoints = int(24 * time.Hour / HistoryStep)

	maxSiteSeries = 10_000 // additional sites get no history of their own
)

// History describes a day of message traffic, with one point per HistoryStep. Unknown values are nil.
type History struct {
	Times   []int64    `json:"times"`   // Unix seconds, ascending
	In      []*float32 `json:"in"`      // messages per second from devices
	Out     []*float32 `json:"out"`     // records per second sent upstream
	Records []*int64   `json:"records"` // backlog
}

// history holds one series per site and one for all sites combined, so its size does not depend on the number
// of gateways.
type history struct {
	all   *series
	sites map[string]*series
}

// series is a ring of slots of HistoryStep each, numbered from the Unix epoch. The backlog is stored as
// deltas, because a gateway's backlog remains while it is not reporting.
type series struct {
	last    int64 // newest slot
	before  int64 // backlog before the oldest slot
	points  [HistoryPoints]point
	reports [HistoryPoints]bool // the slot has a report
}

type point struct {
	in, out float32 // sums of the gateways' rates
	change  int64   // change in the backlog
}

// contribution is one gateway's contribution to the series.
type contribution struct {
	site    *series // nil beyond maxSiteSeries
	slot    int64   // slot of its latest report
	reports float32 // number of reports in that slot
	in, out float32 // their mean rates
	backlog int64
}

func slotOf(t time.Time) int64 { return t.Unix() / int64(HistoryStep/time.Second) }

// add adds a gateway's report, and updates its contribution s.
func (h *history) add(s *contribution, r *api.Report, at time.Time) {
	if h.all == nil {
		h.all, h.sites = &series{}, map[string]*series{}
	}
	if h.sites[r.Site] == nil && len(h.sites) < maxSiteSeries {
		h.sites[r.Site] = &series{}
	}
	s.site = h.sites[r.Site]
	slot, in, out := max(slotOf(at), s.slot), float32(r.Rates.Received), float32(r.Rates.Drained)
	if slot > s.slot {
		if announced := int64(r.NextSeconds)/int64(HistoryStep/time.Second) + 1; slot-s.slot <= announced {
			for skipped := s.slot + 1; skipped < slot; skipped++ { // it reports less than once per slot
				h.apply(s, skipped, point{in: in, out: out}, true)
			}
		}
		s.slot, s.reports, s.in, s.out = slot, 0, 0, 0
	}
	s.reports++
	p := point{(in - s.in) / s.reports, (out - s.out) / s.reports, r.Backlog.Records - s.backlog}
	s.in, s.out, s.backlog = s.in+p.in, s.out+p.out, r.Backlog.Records
	h.apply(s, slot, p, true)
}

// clear subtracts a gateway's backlog, because it was removed or other gateways now lead its partitions.
func (h *history) clear(s *contribution, at time.Time) {
	h.apply(s, max(slotOf(at), s.slot), point{change: -s.backlog}, false)
	s.backlog = 0
}

func (h *history) apply(s *contribution, slot int64, p point, isReport bool) {
	h.all.add(slot, p, isReport)
	if s.site != nil {
		s.site.add(slot, p, isReport)
	}
}

// add adds p to a slot.
func (s *series) add(slot int64, p point, isReport bool) {
	for reused := max(s.last+1, slot-int64(HistoryPoints)+1); reused <= slot; reused++ {
		i := reused % int64(HistoryPoints)
		s.before += s.points[i].change
		s.points[i], s.reports[i] = point{}, false
	}
	s.last = max(s.last, slot)
	if !s.has(slot) {
		s.before += p.change
		return
	}
	i := slot % int64(HistoryPoints)
	s.points[i] = point{s.points[i].in + p.in, s.points[i].out + p.out, s.points[i].change + p.change}
	s.reports[i] = s.reports[i] || isReport
}

func (s *series) has(slot int64) bool {
	return slot >= 0 && slot <= s.last && slot > s.last-int64(HistoryPoints)
}

// read returns the slots that ended in the 24 hours before now, for a site or for all sites if site is "".
func (h *history) read(now time.Time, site string) History {
	s, n := h.all, HistoryPoints
	if site != "" {
		s = h.sites[site]
	}
	day := History{make([]int64, n), make([]*float32, n), make([]*float32, n), make([]*int64, n)}
	for i := range n {
		slot := slotOf(now) - int64(n-i)
		day.Times[i] = (slot + 1) * int64(HistoryStep/time.Second)
		if s == nil || !s.has(slot) || !s.reports[slot%int64(n)] {
			continue
		}
		p := s.points[slot%int64(n)]
		day.In[i], day.Out[i], day.Records[i] = new(max(0, p.in)), new(max(0, p.out)), new(s.backlogAt(slot))
	}
	return day
}

// backlogAt returns the backlog at the end of a slot.
func (s *series) backlogAt(slot int64) int64 {
	records := s.before
	for ; s.has(slot); slot-- {
		records += s.points[slot%int64(HistoryPoints)].change
	}
	return records
}
