package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/agent/api"
	"cistern/agent/health"
	"cistern/agent/host/process"
	"cistern/agent/part"
	"cistern/firmware/board"
)

// stopLimits holds the shutdown timeouts. A normal shutdown takes tens of milliseconds, so only a hung part
// reaches one.
type stopLimits struct {
	part   time.Duration // for one part to exit; shutdown then continues without it
	commit time.Duration // for the last commit
	site   time.Duration // for each of the two messages to the site
	store  time.Duration // for closing the journal
}

// These are variables so that tests can use longer timeouts.
var (
	normalStop = stopLimits{part: 10 * time.Second, commit: 20 * time.Second, site: 5 * time.Second, store: 15 * time.Second}
	// powerFailStop applies after a power failure. A UPS HAT lasts a few seconds, a capacitor about one.
	powerFailStop = stopLimits{part: 200 * time.Millisecond, commit: 1500 * time.Millisecond, site: 150 * time.Millisecond, store: 3 * time.Second}
)

// extendedBy returns limits whose short steps have the time for a commit on slow disks. They at most double, so that a stop
// on a disk that hangs stays within process.MaxStop.
func (l stopLimits) extendedBy(commit time.Duration) *stopLimits {
	l.part += min(commit, l.part)
	l.site += min(commit, l.site)
	return &l
}

// boardStop is the cancellation cause for a shutdown triggered by a board event. The process does not exit in
// that case.
type boardStop struct{ board.Event }

func (s boardStop) Error() string { return string(s.Kind) }

// stop stops all parts in the stages defined by package part. Parts that write to disk stop first, and
// connections to other gateways close last.
func (a *Agent) stop(parts *part.Supervisor, cause error) error {
	event, byBoard := errors.AsType[boardStop](cause)
	if !byBoard && !a.restartsAfter(cause) { // the process will exit
		a.notifyManager("STOPPING=1")
	}
	limits := normalStop.extendedBy(a.site.Replicas.SlowCommit())
	if event.Kind == board.PowerFailed {
		limits = &powerFailStop
		a.reporter.Reports.SkipLast()
		a.rosterFile.SkipLast()
	}
	a.log.Info("stopping")
	a.earlySocket.Close()
	a.heartbeat.Expect(process.MaxStop, "the stop")
	a.board.Show(board.ShuttingDown)
	parts.CancelEarly() // stop accepting records
	a.ingest.StopWaiting()
	// Subscribers may be waiting for records on a gateway that is down. That must leave their servers time to stop.
	defer time.AfterFunc(limits.part/2, a.site.Logs.StopWaiting).Stop()
	var errs []error
	stopServers := func() error { return parts.Stop(limits.part, part.Servers) }
	commit := func() error {
		return runWithTimeout(limits.commit, "the last commit", func() error { a.closeIngest(); return nil })
	}
	if limits == &powerFailStop {
		errs = append(errs, commit(), stopServers()) // a slow client must not delay the commit
	} else {
		errs = append(errs, stopServers(), commit())
	}
	errs = append(errs, a.handOver(parts, limits))
	errs = append(errs, parts.Stop(limits.part, part.Storage))
	closeErr := a.closeStore(limits.store)
	took := time.Since(event.At)
	if closeErr == nil {
		a.board.Show(board.SafeToCut)
	} else {
		a.log.Error("the journal was not closed; the next start recovers it", "error", closeErr)
	}
	if event.Kind == board.PowerFailed {
		a.log.Info("stopped for a power failure", "clean", closeErr == nil, "after", took.String())
		errs = append(errs, runWithTimeout(limits.store, "saving "+health.PowerFile, func() error {
			return health.SavePowerFail(a.config.Gateway.Data, &api.PowerFail{At: event.At, Clean: closeErr == nil, CleanSeconds: took.Seconds()})
		}))
	}
	// Only the parts of stage part.Final are left.
	errs = append(errs, closeErr, parts.StopAll(normalStop.part), runWithTimeout(normalStop.part, "the site", a.site.Close))
	return errors.Join(errs...)
}

// restartsAfter reports whether the binary is re-executed after a shutdown with the given cause.
func (a *Agent) restartsAfter(cause error) bool {
	inRollout := a.siteConfigDir.State().Candidate != nil
	failed := cause != nil && !errors.Is(cause, context.Canceled)
	return (inRollout && failed) || errors.Is(cause, process.ErrRestart)
}

// handOver writes the last drain positions to the site, and hands over the partitions that this gateway leads.
func (a *Agent) handOver(parts *part.Supervisor, limits *stopLimits) error {
	defer time.AfterFunc(limits.site, a.upstream.Cursors.StopWaiting).Stop()
	drainErr := parts.Stop(limits.part, part.Uplink)
	ctx, cancel := context.WithTimeout(context.Background(), limits.site)
	defer cancel()
	a.upstream.Cursors.WriteLast(ctx)
	siteErr := parts.Stop(limits.part, part.Membership)
	a.site.Leave(limits.site)
	return errors.Join(drainErr, siteErr)
}

// closeStore closes the journal, which marks the shutdown as clean.
func (a *Agent) closeStore(limit time.Duration) error {
	return runWithTimeout(limit, "closing the journal", func() error {
		if a.upstream != nil {
			a.upstream.SaveCounts()
		}
		if a.kept == nil {
			return a.store.Close()
		}
		return errors.Join(a.store.Close(), a.kept.Close())
	})
}

// runWithTimeout calls f. If f takes longer than limit, it returns an error and leaves f running.
func runWithTimeout(limit time.Duration, action string, f func() error) error {
	ended := make(chan error, 1)
	go func() { ended <- f() }()
	select {
	case err := <-ended:
		return err
	case <-time.After(limit):
		return fmt.Errorf("%s took longer than %s", action, limit)
	}
}

// close closes the parts that open created, the journal last.
func (a *Agent) close() error {
	a.earlySocket.Close()
	if a.ingest != nil {
		a.closeIngest()
	}
	var siteErr error
	if a.site != nil {
		siteErr = a.site.Close()
	}
	if a.store == nil {
		return siteErr
	}
	return errors.Join(siteErr, a.closeStore(normalStop.store))
}

// closeIngest commits the last records.
func (a *Agent) closeIngest() {
	a.localIngest.Close()
	a.ingest.Close()
}
