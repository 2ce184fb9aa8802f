package retained

import (
	"time"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// CatchUp reads the retained messages that have been committed to a partition since the previous call.
// Without it, Get and Match are up to date only while the gateway has subscribers. Errors come from opening
// or reading the log.
func (i *Index) CatchUp(p metadata.PartitionID) error {
	log, err := i.c.Logs(p)
	if err != nil {
		return err
	}
	i.catchUpMu.Lock()
	defer i.catchUpMu.Unlock()
	end := log.HighWatermark()
	next := i.caughtUp[p]
	if next > end { // the log has been reset
		next = 0
	}
	for next = max(next, i.From(p), log.StartOffset()); next < end; {
		var found map[string]value
		if found, next, err = i.collect(p, log, next, end); err != nil {
			return err
		}
		for topic, v := range found {
			m := v.message(topic)
			if m == nil { // a deletion
				h, _ := v.header()
				_, principal, _ := v.sender()
				m = &record.Message{Topic: topic, Principal: principal, Retain: true, Partition: p, Offset: h.offset, Time: time.UnixMilli(h.time), Command: v.command()}
			}
			i.Observe(m)
		}
		i.caughtUp[p] = next
	}
	return nil
}
