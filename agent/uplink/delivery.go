package uplink

import (
	"encoding/json"
	"slices"
	"strconv"
	"time"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// deletedLettersKey is the state entry that holds api.Delivery.DeletedDeadLetters.
const deletedLettersKey = "dlq/deleted"

func (u *Upstream) deletedDeadLetters() int64 {
	n, _ := strconv.ParseInt(string(u.store.State().Get(deletedLettersKey)), 10, 64) // 0 without an entry
	return n
}

// delivery describes all logs on this gateway's disk, including those that others drain. Reports are sent at
// different times, so a partition that changes hands could otherwise be in none of them. It also sets d.Uplink.LeftBehind.
func (u *Upstream) delivery(d *api.Document, now time.Time) api.Delivery {
	out := api.Delivery{DeletedDeadLetters: u.deletedDeadLetters()}
	out.Members = len(u.site.SharedImage().Members)
	upTo := now
	bytes := 0
	for _, log := range u.store.Logs() {
		isDrained := u.isForUpstream(log)
		stream := log.Partition().Stream
		isBookkeeping := metadata.IsTable(stream) || u.isInternal(stream)
		if log.EndOffset() == 0 || isBookkeeping {
			continue
		}
		if oldest := u.oldestUndrained(log, now); isDrained && oldest.Before(upTo) {
			upTo = oldest
		}
		isReportFull := bytes > api.MaxLedgerBytes
		if isReportFull {
			out.MoreLogs++
		}
		if isReportFull && len(d.Uplink.LeftBehind) == 0 { // the usual case, in which thousands of ledgers need not be decoded
			continue
		}
		l, ok := u.ledger(log, d.Uplink.ClusterID)
		if !ok || (!isDrained && len(l.Destinations) == 0) {
			continue
		}
		if l.LeftBehind.To > 0 && u.canSettle(log) {
			d.Uplink.LeftBehind = append(d.Uplink.LeftBehind, l.LeftBehind)
		}
		if isReportFull {
			continue
		}
		if !isDrained {
			keepRestOnSite(&l, log.HighWatermark())
		}
		encoded, _ := json.Marshal(l) // plain fields
		bytes += len(encoded)
		out.Logs = append(out.Logs, l)
	}
	out.DrainedUpTo = upTo.UTC().Truncate(time.Millisecond)
	return out
}

// keepRestOnSite completes the ledger of a log that is no longer drained, and now ends at end.
func keepRestOnSite(l *status.Ledger, end int64) {
	l.Destinations[len(l.Destinations)-1].To = l.Drained
	l.Stale = false
	if l.Drained < end {
		l.Omissions = append(l.Omissions, status.Omission{Reason: status.OmittedSiteOnly, From: l.Drained, To: end, Records: end - l.Drained})
		l.Drained = end
		l.Last = time.Time{}
	}
}

// oldestUndrained returns the time of a log's first undrained record, now if there is none, or zero if that time is
// unknown. Records above the high watermark count too, since the leader may have acknowledged them.
func (u *Upstream) oldestUndrained(log *segstore.Log, now time.Time) time.Time {
	first := max(log.StartOffset(), log.Released())
	if first >= log.EndOffset() {
		return now
	}
	at := u.recordTime(log, first)
	if at.Sub(now) > api.MaxClockError {
		return time.Time{}
	}
	return at
}

// ledger returns the ledger of a log, or false if it has no checkpoint. cluster is the upstream's ID, or "" if unknown.
//
// The drained offset must agree with the omissions, so it is not the released offset: that passes dropped records
// before the drain has noted them.
func (u *Upstream) ledger(log *segstore.Log, cluster string) (status.Ledger, bool) {
	p := log.Partition()
	drained := int64(0)
	isDrainer := false
	if u.Drain != nil {
		drained, isDrainer = u.Drain.Cursor(p)
	}
	var checkpoint []byte
	var present drain.Cluster // the drainer may have noticed a new one first
	if isDrainer {
		present = drain.Cluster{ID: cluster, Address: u.clusterAddress()}
		checkpoint = u.Cursors.Get(drain.StateKey(p))
	} else {
		checkpoint = u.store.State().Get(drain.StateKey(p)) // see SaveCursors
		drained, _ = drain.DrainedOffset(checkpoint, log)   // drain.Ledger fails likewise
	}
	l, ok := drain.Ledger(checkpoint, log, max(0, drained), present)
	l.Orphaned = metadata.IsOrphan(p.Stream)
	l.Stale = !isDrainer && log.Released() > l.Drained
	l.Last = u.timeBefore(log, l.Drained)
	l.Destinations = slices.DeleteFunc(l.Destinations, func(d status.Destination) bool { return cluster != "" && d.Cluster != cluster })
	if n := len(l.Destinations); n > 0 && u.Retirer.IsUndeclaredHere(p.Stream) {
		l.Destinations[n-1].To = log.EndOffset() // its topic may be deleted now
	}
	return l, ok
}

// timeBefore returns status.Ledger.Last for a drained offset.
func (u *Upstream) timeBefore(log *segstore.Log, offset int64) time.Time {
	if deleted, ok := log.DeletedBefore(); ok && offset == log.StartOffset() {
		return deleted.UTC().Truncate(time.Millisecond)
	}
	if age, ok := u.lastDrained.age(log, offset-1); ok {
		return time.Now().Add(-age).UTC().Truncate(time.Millisecond)
	}
	return time.Time{}
}
