package gossip

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

// A gateway that is cut off declares the others dead, and spreads that when it returns. memberlist believes such a
// report at once, and the refutation arrives too late to prevent a failover. So a member becomes Dead only after
// this gateway has tried to reach it once more.

// deathReport says that memberlist considers a member dead.
type deathReport struct {
	member     Member
	isChecking bool // guarded by roster.mu
}

// confirmLoop checks each report of a death until ctx is canceled.
func (m *Membership) confirmLoop(ctx context.Context, list *memberlist.Memberlist) {
	var checks sync.WaitGroup
	defer checks.Wait()
	for chans.Await(ctx, m.roster.reported) == nil {
		for _, report := range m.roster.takeReports() {
			checks.Go(func() { m.checkReport(ctx, list, report) })
		}
	}
}

// checkReport confirms a death, unless the member responds at once and then refutes it.
func (m *Membership) checkReport(ctx context.Context, list *memberlist.Memberlist, report *deathReport) {
	x := report.member
	m.transport.paths.describe(&x)
	responded := make(chan struct{}, 1)
	var attempts sync.WaitGroup
	defer attempts.Wait()
	attempts.Go(func() {
		if ping(list, x) == nil {
			chans.Wake(responded)
		}
	})
	attempts.Go(func() { // a ping misses a member that is distant, or whose UDP is blocked
		if _, err := list.Join([]string{x.Addr}); err == nil && ctx.Err() == nil {
			chans.Wake(responded)
			_, _ = list.Join([]string{x.Addr}) // the first exchange has told it of its death, and this one fetches the refutation
		}
	})
	select {
	case <-time.After(m.config.Profile.ProbeTimeout + 4*x.RoundTrip): // each failover waits this long
	case <-responded:
		_ = retry.Sleep(ctx, m.config.Profile.StreamTimeout+4*x.RoundTrip)
	}
	if ctx.Err() == nil {
		m.roster.confirmDeath(report)
	}
}

// ping sends one UDP probe, which also carries the pending state changes.
func ping(list *memberlist.Memberlist, x Member) error {
	at, err := net.ResolveUDPAddr("udp", x.Addr)
	if err == nil {
		_, err = list.Ping(x.Name, at)
	}
	return err
}
