package mqtt

import (
	"sync"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
)

// resender is the connection of a client that has to resend messages.
type resender interface {
	// shouldResend reports whether it is time to resend the messages for p, which were deferred because of cause.
	shouldResend(p metadata.PartitionID, cause error) bool
	end(r packet.Reason, reason string)
}

// deferrals tracks the partitions for which a client has messages that could not be stored, and ends the
// connection when the client should resend them. It is safe for concurrent use. A nil *deferrals is empty.
type deferrals struct {
	client   resender
	interval time.Duration // between checks

	mu    sync.Mutex  // no other lock is acquired while it is held
	all   []deferral  // only ever appended to
	timer *time.Timer // runs check; nil before add and after stop
}

// deferral records why the first message for a partition was deferred.
type deferral struct {
	partition metadata.PartitionID
	cause     error
}

// add records the first deferred message for a partition. d must not be nil.
func (d *deferrals) add(p metadata.PartitionID, cause error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all = append(d.all, deferral{p, cause})
	if d.timer == nil {
		d.timer = time.AfterFunc(d.interval, d.check)
	}
}

// cause returns the error that caused an earlier message for the partition to be deferred, or nil.
func (d *deferrals) cause(p metadata.PartitionID) error {
	if d == nil {
		return nil
	}
	for _, x := range d.snapshot() {
		if x.partition == p {
			return x.cause
		}
	}
	return nil
}

// stop ends the checks when the connection closes.
func (d *deferrals) stop() {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}

func (d *deferrals) snapshot() []deferral {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.all
}

// check ends the connection if the client should resend any of its messages. It runs on a timer.
func (d *deferrals) check() {
	all := d.snapshot()
	for _, x := range all {
		if d.client.shouldResend(x.partition, x.cause) {
			d.client.end(deferReason(all[0].cause), resendReason)
			return
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil {
		d.timer.Reset(d.interval)
	}
}
