package segstore

// The live values of a table may keep a few segments from being freed: tableSegments, or 1/tableShare of a
// small store. If the values are large, they may keep segments of tableSpread times their size. With a higher
// limit the table would use more flash. With a lower one it would write the values again more often.
const (
	tableSegments = 8
	tableShare    = 4
	tableSpread   = 4
)

// RewriteBelow returns the offset below which the live values of a table keep segments from being freed. The
// table has to append these values again: see segstore/table. live is the number of bytes of all its values.
func (l *Log) RewriteBelow(live int) int64 {
	size := l.store.cfg.SegmentBytes
	segments := min(tableSegments, l.store.pool.maxBytes/size/tableShare)
	segments = max(segments, tableSpread*int64(live)/size) + 1
	l.mu.Lock()
	defer l.mu.Unlock()
	l.liveBytes = int64(live)
	if n := int64(len(l.extents)); n > segments {
		return max(l.rewriteBelow, l.extents[n-segments].base)
	}
	return l.rewriteBelow
}

// requestRewrite is called if a segment can only be freed after the values below next are appended again.
func (l *Log) requestRewrite(next int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if next > l.rewriteBelow {
		l.rewriteBelow = next
		l.watchers.Wake()
	}
}

// mayUseReserve reports whether a table's batches get the room of facts while flash is full. Otherwise a table with a value in
// each segment could never free one. A table that fills its segments well is left out: it would be rewritten without end.
func (l *Log) mayUseReserve() bool {
	l.mu.Lock()
	wouldFree := l.rewriteBelow > l.released && tableSpread*l.liveBytes < int64(len(l.extents))*l.store.cfg.SegmentBytes
	l.mu.Unlock()
	return wouldFree && l.store.pool.room() > -tableSegments // Puts may come before the rewritten values
}
