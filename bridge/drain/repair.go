package drain

import (
	"errors"
	"fmt"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica/repair"
)

// RepairInterval is the interval at which a flow that waits for lost records checks whether they are restored.
const RepairInterval = time.Second

// Repairer restores records that flash lost here from another replica of the partition. *repair.Repairer
// implements it.
type Repairer interface {
	// Repair begins to restore a range, if it has not begun yet, and returns the state. It does not block.
	Repair(p metadata.PartitionID, first, last int64) repair.State
	// WatchRepairs returns a channel that gets a value each time a range was restored, or no replica had it.
	// cancel ends the watch.
	WatchRepairs() (ended <-chan struct{}, cancel func())
}

// errRepairing has the attempt wait until the next records are restored.
var errRepairing = errors.New("records that flash lost are fetched from another replica")

// repairing is an attempt's wait for records that flash lost here. A waiting attempt holds no memory, and does
// not read flash.
type repairing struct {
	ended  <-chan struct{} // nil: there is no Repairer
	cancel func()
	until  time.Time // the next attempt to read the log
	timer  *time.Timer
	reason string // why the attempt waits; "": it does not
	first  int64  // first and last offset of the range that was restored last
	last   int64
}

func newRepairing(m Repairer) repairing {
	w := repairing{cancel: func() {}, timer: time.NewTimer(time.Hour), first: -1}
	w.timer.Stop()
	if m != nil {
		w.ended, w.cancel = m.WatchRepairs()
	}
	return w
}

func (m *repairing) isWaiting() bool { return time.Now().Before(m.until) }

// retry ends the wait, since the records may be restored.
func (m *repairing) retry() { m.until = time.Time{} }

// repair has the Repairer restore a range that flash lost. It returns nil if the range can be read now, errRepairing
// if the attempt has to wait, and lost if no replica has the records.
func (a *attempt) repair(lost *segstore.CorruptError) error {
	if a.d.cfg.Repairer == nil || metadata.IsGatewayLocal(a.id.Stream) { // such a log has no replicas
		return lost
	}
	w := &a.repairing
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

// awaitRecords has the attempt read again after RepairInterval or the next repair. It returns errRepairing.
func (a *attempt) awaitRecords(reason string) error {
	w := &a.repairing
	w.reason = reason
	w.until = time.Now().Add(RepairInterval)
	w.timer.Reset(RepairInterval)
	if a.ticket != nil { // other partitions may need the memory
		a.ticket.release()
		a.ticket = nil
	}
	return errRepairing
}
