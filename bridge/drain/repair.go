package drain

import (
	"errors"
	"fmt"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica/repair"
)

// RepairInterval is how often a flow that is waiting for lost records checks whether they have been restored.
const RepairInterval = time.Second

// Repairer restores records that the local disk has lost from another replica of the partition. It is
// implemented by *repair.Repairer.
type Repairer interface {
	// Repair starts restoring a range, unless that is already in progress, and returns the state of the
	// repair. It does not block.
	Repair(p metadata.PartitionID, first, last int64) repair.State
	// WatchRepairs returns a channel that is signaled whenever a range has been restored or turns out not to
	// exist on any replica, and a function that cancels the watch.
	WatchRepairs() (ended <-chan struct{}, cancel func())
}

// errRepairing tells the attempt to wait until the next records have been restored.
var errRepairing = errors.New("records lost on disk are being fetched from another replica")

// repairWait is the state of an attempt's wait for records that the local disk has lost. While it waits, the
// attempt holds no memory and does not read from the disk.
type repairWait struct {
	ended  <-chan struct{} // nil if there is no Repairer
	cancel func()
	until  time.Time // when to try reading the log again
	timer  *time.Timer
	reason string // why the attempt is waiting; empty if it is not
	first  int64  // first and last offset of the most recently restored range
	last   int64
}

func newRepairWait(m Repairer) repairWait {
	w := repairWait{cancel: func() {}, timer: time.NewTimer(time.Hour), first: -1}
	w.timer.Stop()
	if m != nil {
		w.ended, w.cancel = m.WatchRepairs()
	}
	return w
}

func (w *repairWait) isWaiting() bool { return time.Now().Before(w.until) }

// retry ends the wait, because the records may have been restored.
func (w *repairWait) retry() { w.until = time.Time{} }

// repair asks the Repairer to restore a range that the disk has lost. It returns nil if the range can now be
// read, errRepairing if the attempt must wait, and lost if no replica has the records.
func (a *attempt) repair(lost *segstore.CorruptError) error {
	if a.d.cfg.Repairer == nil || metadata.IsGatewayLocal(a.id.Stream) { // such a log has no replicas
		return lost
	}
	w := &a.repairWait
	state := a.d.cfg.Repairer.Repair(a.id, lost.FirstOffset, lost.LastOffset)
	again := lost.FirstOffset == w.first && lost.LastOffset == w.last
	switch {
	case state == repair.Unrecoverable:
		w.reason = ""
		return lost
	case state == repair.Repaired && !again:
		w.reason = ""
		w.first = lost.FirstOffset
		w.last = lost.LastOffset
		return nil
	}
	return a.awaitRecords(fmt.Sprintf("the local disk lost records %d to %d; waiting for another replica to restore them", lost.FirstOffset, lost.LastOffset))
}

// awaitRecords makes the attempt read again after RepairInterval, or when the next repair finishes. It
// returns errRepairing.
func (a *attempt) awaitRecords(reason string) error {
	w := &a.repairWait
	w.reason = reason
	w.until = time.Now().Add(RepairInterval)
	w.timer.Reset(RepairInterval)
	if a.ticket != nil { // other partitions may need the memory
		a.ticket.release()
		a.ticket = nil
	}
	return errRepairing
}
