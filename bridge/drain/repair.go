package drain

import (
	"errors"
	"fmt"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica/repair"
)

// MendInterval is the interval at which a flow that waits for lost records checks whether they are restored.
const MendInterval = time.Second

// Repairer restores records that flash lost here from another replica of the partition. *repair.Repairer
// implements it.
type Repairer interface {
	// Repair begins to restore a range, if it has not begun yet, and returns the state. It does not block.
	Repair(p metadata.PartitionID, first, last int64) repair.State
	// WatchRepairs returns a channel that gets a value each time a range was restored, or no replica had it.
	// cancel ends the watch.
	WatchRepairs() (ended <-chan struct{}, cancel func())
}

// errMending has the attempt wait until the next records are restored.
var errMending = errors.New("records that flash lost are fetched from another replica")

// mending is an attempt's wait for records that flash lost here. A waiting attempt holds no memory, and does
// not read flash.
type mending struct {
	ended  <-chan struct{} // nil: there is no Repairer
	cancel func()
	until  time.Time // the next attempt to read the log
	timer  *time.Timer
	reason string // why the attempt waits; "": it does not
	first  int64  // first and last offset of the range that was restored last
	last   int64
}

func newMending(m Repairer) mending {
	w := mending{cancel: func() {}, timer: time.NewTimer(time.Hour), first: -1}
	w.timer.Stop()
	if m != nil {
		w.ended, w.cancel = m.WatchRepairs()
	}
	return w
}

func (m *mending) isWaiting() bool { return time.Now().Before(m.until) }

// retry ends the wait, since the records may be restored.
func (m *mending) retry() { m.until = time.Time{} }

// mend has the Repairer restore a range that flash lost. It returns nil if the range can be read now, errMending
// if the attempt has to wait, and lost if no replica has the records.
func (a *attempt) mend(lost *segstore.CorruptError) error {
	if a.d.cfg.Repairer == nil || metadata.IsGatewayLocal(a.id.Stream) { // such a log has no replicas
		return lost
	}
	w := &a.mending
	state := a.d.cfg.Repairer.Repair(a.id, lost.FirstOffset, lost.LastOffset)
	again := lost.FirstOffset == w.first && lost.LastOffset == w.last
	switch {
	case state == repair.Nowhere:
		w.reason = ""
		return lost
	case state == repair.Repaired && !again:
		w.reason, w.first, w.last = "", lost.FirstOffset, lost.LastOffset
		return nil
	}
	return a.awaitRecords(fmt.Sprintf("flash lost records %d to %d here; waiting until another replica restores them", lost.FirstOffset, lost.LastOffset))
}

// awaitDisk waits for records that the disk fails to read. They are never skipped, except by an operator. On a site, the
// Repairer fetches them by itself.
func (a *attempt) awaitDisk(u *segstore.UnreadableError) error {
	return a.awaitRecords(fmt.Sprintf("the disk can't read records %d to %d; retrying: %v", u.FirstOffset, u.LastOffset, u.Cause))
}

// awaitRecords has the attempt read again after MendInterval or the next repair. It returns errMending.
func (a *attempt) awaitRecords(reason string) error {
	w := &a.mending
	w.reason = reason
	w.until = time.Now().Add(MendInterval)
	w.timer.Reset(MendInterval)
	if a.ticket != nil { // other partitions may need the memory
		a.ticket.release()
		a.ticket = nil
	}
	return errMending
}
