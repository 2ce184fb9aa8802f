package operations

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/cross/rig"
)

// checkInterval is the time between two checks of the centre.
const checkInterval = 50 * time.Millisecond

// finish starts and connects all gateways, and waits until all records have arrived. It
// returns the remaining faults.
func (w *walk) finish(ctx context.Context) ([]rig.Fault, error) {
	w.connect()
	for _, g := range w.gateways {
		if err := g.start(ctx); err != nil {
			return nil, err
		}
	}
	for _, g := range w.gateways {
		if err := g.awaitRecords(ctx, 1); err != nil {
			return nil, err
		}
	}
	for _, g := range w.gateways {
		if err := g.device.stop(); err != nil {
			return nil, err
		}
	}
	if missing, err := w.awaitArrival(ctx); err != nil || len(missing) > 0 {
		return missing, err
	}
	for _, g := range w.gateways {
		if err := g.cutPower(); err != nil {
			return nil, err
		}
	}
	w.uplink.Cut() // no more records can arrive
	return w.findFaults(ctx)
}

// awaitArrival waits until no record is missing and no gateway has a backlog. If ctx ends
// before that, it returns the missing records.
func (w *walk) awaitArrival(ctx context.Context) (missing []rig.Fault, err error) {
	warnings := time.NewTicker(warningInterval)
	defer warnings.Stop()
	for {
		faults, err := w.findFaults(ctx)
		backlog := w.hasBacklog(ctx)
		switch {
		case ctx.Err() != nil && len(missing) > 0:
			w.status = w.allStatus()
			return missing, nil
		case ctx.Err() != nil:
			return nil, fmt.Errorf("all records are at the centre, but gateways still report a backlog: %w\n%s", context.Cause(ctx), w.allStatus())
		case err != nil:
			return nil, err
		}
		missing = slices.DeleteFunc(faults, func(f rig.Fault) bool { return f.Kind != rig.Lost })
		if len(missing) == 0 && !backlog {
			return nil, nil
		}
		select {
		case <-warnings.C:
			for _, g := range w.gateways {
				if err := g.followWarnings(ctx); err != nil {
					return nil, err
				}
			}
		case <-time.After(checkInterval):
		}
	}
}

// hasBacklog reports whether a gateway has records to drain, or does not answer.
func (w *walk) hasBacklog(ctx context.Context) bool {
	return slices.ContainsFunc(w.gateways, func(g *gateway) bool {
		d, err := g.Status(ctx)
		return err != nil || d.BacklogTotal().Records > 0 || d.ParkedTotal().Records > 0
	})
}

// findFaults compares the centre with the ledger. Records that were destroyed, or that an
// earlier centre has, may be missing.
func (w *walk) findFaults(ctx context.Context) ([]rig.Fault, error) {
	v, err := w.centre.Compare(ctx, w.ledger, stream)
	if err != nil {
		return nil, err
	}
	var faults []rig.Fault
	for _, f := range v.Faults {
		_, isDestroyed := w.destroyed[record{f.Topic, f.Seq}]
		_, isAtOldCentre := w.atOldCentres[record{f.Topic, f.Seq}]
		_, isOnOldCard := w.onOldCards[record{f.Topic, f.Seq}]
		if f.Kind == rig.Lost && (isDestroyed || isAtOldCentre || isOnOldCard && w.isUnclean) || f.Kind == rig.Disordered && (isAtOldCentre || w.spansSiteChange(f)) {
			continue
		}
		faults = append(faults, f)
	}
	return faults, nil
}

// recordSiteChange is called before the gateway's logs change their site. If other gateways have these
// logs as well, older records may arrive after newer ones, because each gateway drains
// independently. See docs/replace.md.
func (g *gateway) recordSiteChange() {
	if g.site != "" && len(g.w.members(g.site)) > 1 {
		g.w.siteChanges[g.topic()] = append(g.w.siteChanges[g.topic()], g.w.ledger.Next(g.topic()))
	}
}

// spansSiteChange reports whether the logs changed their site between the two records of a fault.
func (w *walk) spansSiteChange(f rig.Fault) bool {
	return slices.ContainsFunc(w.siteChanges[f.Topic], func(at int64) bool { return f.Seq < at && at <= f.After })
}

// kinds returns the kinds of the faults, the worst first.
func kinds(faults []rig.Fault) []string {
	return slices.DeleteFunc([]string{rig.Lost, rig.Invented, rig.Duplicated, rig.Disordered}, func(kind string) bool {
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
