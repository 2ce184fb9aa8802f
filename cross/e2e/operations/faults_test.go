//go:build e2e

package operations

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// checkInterval is the time between checks of the upstream.
const checkInterval = 50 * time.Millisecond

// startAll starts and connects all gateways, and waits until each has acknowledged a record.
func (w *walk) startAll(ctx context.Context) error {
	w.connect()
	for _, g := range w.gateways {
		if err := g.start(ctx); err != nil {
			return err
		}
	}
	for _, g := range w.gateways {
		if err := g.awaitRecords(ctx, 1); err != nil {
			return err
		}
	}
	return nil
}

// finish starts and connects all gateways, and waits until all records have arrived. It returns the faults
// that no exception covers.
func (w *walk) finish(ctx context.Context) ([]rig.Fault, error) {
	if err := w.startAll(ctx); err != nil {
		return nil, err
	}
	for _, g := range w.gateways {
		if err := g.device.stop(); err != nil {
			return nil, err
		}
	}
	if err := w.awaitArrival(ctx); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), await.Limit) // waiting for missing records has used up the timeout
	defer cancel()
	if w.status == "" { // or records are missing, which is the better error
		if err := w.awaitGreen(ctx); err != nil {
			return nil, err
		}
		if err := w.awaitReports(ctx); err != nil {
			return nil, err
		}
	}
	last := map[string]*api.Document{} // by disk
	for _, g := range w.gateways {
		if err := g.AwaitStatus(ctx, func(d *api.Document) bool { last[g.topic()] = d; return true }); err != nil {
			return nil, err
		}
		w.recordReports(last[g.topic()])
	}
	for _, g := range w.gateways {
		if err := g.cutPower(); err != nil {
			return nil, err
		}
		if _, err := g.takeInventory(); err != nil {
			return nil, err
		}
	}
	w.uplink.Cut() // no more records can arrive
	upstream, err := w.readUpstream(ctx)
	if err != nil {
		return nil, err
	}
	faults, excused := w.judge(w.ledger, upstream)
	w.excused, w.status = excused, w.explain(faults, upstream)+w.status
	if len(faults) > 0 {
		return faults, nil
	}
	arrived, err := w.atUpstream(ctx)
	lost := lostRecords(w.ledger, arrived, w.seenAtUpstream, w.atOldUpstreams)
	for disk, d := range last {
		err = errors.Join(err, w.checkSummary(disk, d, lost))
	}
	return nil, errors.Join(err, w.checkVerify(ctx, upstream, arrived))
}

// recordReports records the possible duplicates that a gateway warns about.
func (w *walk) recordReports(d *api.Document) {
	if slices.ContainsFunc(d.Health, func(a api.ActiveWarning) bool { return a.Code == api.PossibleDuplicates }) {
		w.reported = append(w.reported, d.PossibleDuplicates.Ranges...)
	}
}

// awaitArrival waits until no record is missing and no gateway has a backlog. It is not an error if ctx is
// canceled while records are missing.
func (w *walk) awaitArrival(ctx context.Context) error {
	warnings := time.NewTicker(warningInterval)
	defer warnings.Stop()
	for missing := false; ; {
		upstream, err := w.readUpstream(ctx)
		backlog := w.hasBacklog(ctx)
		switch {
		case ctx.Err() != nil && missing:
			w.status = w.allStatus()
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("all records are upstream, but gateways still report a backlog: %w\n%s", context.Cause(ctx), w.allStatus())
		case err != nil:
			return err
		}
		faults, _ := w.judge(w.ledger, upstream)
		missing = slices.ContainsFunc(faults, func(f rig.Fault) bool { return f.Kind == rig.Lost })
		if !missing && !backlog {
			return nil
		}
		select {
		case <-warnings.C:
			for _, g := range w.gateways {
				if err := g.followWarnings(ctx); err != nil {
					return err
				}
			}
		case <-time.After(5 * checkInterval): // each check reads and judges the whole topic
		}
	}
}

// hasBacklog reports whether any gateway has records to drain or does not respond.
func (w *walk) hasBacklog(ctx context.Context) bool {
	return slices.ContainsFunc(w.gateways, func(g *gateway) bool {
		d, err := g.Status(ctx)
		return err != nil || d.BacklogTotal().Records > 0
	})
}

// kinds returns the kinds of the faults, the worst first.
func kinds(faults []rig.Fault) []string {
	return slices.DeleteFunc([]string{rig.Lost, rig.Invented, rig.Duplicated, rig.Reordered, moved}, func(kind string) bool {
		return !slices.ContainsFunc(faults, func(f rig.Fault) bool { return f.Kind == kind })
	})
}

// faultError returns an error that describes faults by topic, with their sequence numbers.
func faultError(faults []rig.Fault) error {
	faults = slices.Clone(faults)
	slices.SortStableFunc(faults, func(a, b rig.Fault) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Seq, b.Seq))
	})
	var lines []string
	for len(faults) > 0 {
		n := 1
		for n < len(faults) && faults[n].Kind == faults[0].Kind && faults[n].Topic == faults[0].Topic {
			n++
		}
		lines = append(lines, fmt.Sprintf("%s: %d of %s, from %d to %d", faults[0].Kind, n, faults[0].Topic, faults[0].Seq, faults[n-1].Seq))
		faults = faults[n:]
	}
	return errors.New(strings.Join(lines, "\n"))
}
