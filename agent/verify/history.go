package verify

import "cistern/agent/api"

// History holds the drained offsets of every branch that any report has listed. Superseded reports count too, for as
// long as compaction spares them: a disk that was restored from an image no longer knows what it has drained since.
type History map[branchID]listing

type branchID struct{ log, name string }

// listing is the range of offsets [from, to) that a branch has according to the ledgers.
type listing struct {
	from, to     int64
	isStartKnown bool
}

// Add adds the branches in a report.
func (h History) Add(r *api.Report) {
	for _, ledger := range r.Delivery.Logs {
		for i, b := range ledger.Branches {
			id := branchID{ledger.Log, b.Name}
			l, isKnown := h[id]
			if !isKnown {
				l.from = b.From
			}
			l.from, l.to = min(l.from, b.From), max(l.to, b.To)
			l.isStartKnown = l.isStartKnown || i < len(ledger.Branches)-1
			if isKnown || len(h) < maxBranches {
				h[id] = l
			}
		}
	}
}
