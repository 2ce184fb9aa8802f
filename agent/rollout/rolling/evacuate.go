package rolling

import (
	"context"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/retry"
)

const (
	evacuateWait = 15 * time.Second // time allowed for leadership to move
	evacuatePoll = 100 * time.Millisecond
)

// AwaitEvacuated waits until an evacuated gateway leads no partition. It returns an [*EvacuationError] if that
// takes too long or ctx is canceled.
func AwaitEvacuated(ctx context.Context, client *api.Client, name string) error {
	return awaitHandover(ctx, client, name, ledBy(name))
}

// ledBy returns a function that counts the partitions that a gateway leads.
func ledBy(name string) func(*api.Document) int {
	return func(d *api.Document) int {
		if d.Site == nil || d.Site.Member(name) == nil {
			return 0
		}
		return d.Site.Member(name).Leads
	}
}

// movableLeaderships counts the partitions that a gateway leads and could hand over. It skips those with no other
// replica in sync.
func movableLeaderships(d *api.Document, name string) (n int) {
	if d.Site == nil {
		return 0
	}
	for _, p := range d.Partitions() {
		if p.Leader == name && slices.ContainsFunc(p.ISR, func(other string) bool {
			m := d.Site.Member(other)
			canLead := m != nil && !m.Fenced && !m.Evacuated
			return other != name && canLead
		}) {
			n++
		}
	}
	return n
}

// awaitHandover waits until count, the number of partitions that the gateway has yet to hand over, returns 0.
func awaitHandover(parent context.Context, client *api.Client, name string, count func(*api.Document) int) error {
	ctx, cancel := context.WithTimeout(parent, evacuateWait)
	defer cancel()
	for leads := 0; ; {
		d, err := client.Status(ctx)
		switch {
		case ctx.Err() == nil && err != nil:
			return err
		case err == nil:
			if leads = count(d); leads == 0 {
				return nil
			}
		}
		if retry.Sleep(ctx, evacuatePoll) == nil {
			continue
		}
		return &EvacuationError{Gateway: name, Leads: leads, Interrupted: parent.Err() != nil}
	}
}
