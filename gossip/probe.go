package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"cistern/gossip/base/retry"
)

var (
	// ErrRefused means that the member's host is up but refuses connections to its ports, so the process has
	// exited.
	ErrRefused = errors.New("connection refused: its process is not running")
	// ErrSilent means that the member did not respond. The host, the process or the network may have failed.
	ErrSilent = errors.New("no response")
	// ErrUnknownMember means that there is no member with the given name.
	ErrUnknownMember = errors.New("unknown gateway")
)

// Probe probes a member immediately and returns nil if its process responds.
//
// It returns [ErrRefused] if the process has exited, which takes only one round trip to detect, and
// [ErrSilent] if there is no response. If ctx is done first, the error matches both ErrSilent and ctx.Err().
// It returns [ErrUnknownMember] if no member has that name, and [ErrNotRunning] if Run is not running.
func (m *Membership) Probe(ctx context.Context, name string) error {
	if err := m.probe(ctx, name); err != nil {
		return fmt.Errorf("gossip: probe of %s: %w", name, err)
	}
	return nil
}

func (m *Membership) probe(ctx context.Context, name string) error {
	list := m.list.Load()
	x, ok := m.roster.get(name)
	switch {
	case name == m.config.Name:
		return nil
	case list == nil:
		return ErrNotRunning
	case !ok:
		return ErrUnknownMember
	}
	udp, err := net.ResolveUDPAddr("udp", x.Addr)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	refused, answered := make(chan bool, 1), make(chan bool, 1)
	go func() { refused <- m.becomesRefused(ctx, x) }()
	go func() {
		for range m.config.Profile.ProbeAttempts {
			if _, err := list.Ping(name, udp); err == nil {
				answered <- true
				return
			}
			if ctx.Err() != nil {
				break
			}
		}
		answered <- false
	}()
	for {
		select {
		case yes := <-refused:
			if yes {
				m.roster.reached(name, false)
				return ErrRefused
			}
			refused = nil
		case yes := <-answered:
			m.roster.reached(name, yes)
			if yes {
				return nil
			}
			return ErrSilent
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ErrSilent, ctx.Err())
		}
	}
}

// refusedWait and refusedWaitMax are the initial and maximum backoff between attempts to connect to a gateway
// that is being probed.
const refusedWait, refusedWaitMax = 2 * time.Millisecond, 50 * time.Millisecond

// becomesRefused dials a member's ports until they refuse the connection or ctx is canceled, and reports
// whether they did. It has to retry because the kernel closes the sockets of a killed process one at a time,
// and the caller may have noticed the first while the others are still open.
func (m *Membership) becomesRefused(ctx context.Context, x Member) bool {
	pause := retry.Backoff{Min: refusedWait, Max: refusedWaitMax}
	for !m.isRefused(ctx, x) {
		if retry.Sleep(ctx, pause.NextExact()) != nil {
			return false
		}
	}
	return true
}

// isRefused reports whether both the member's site port and its gossip port are closed. While a process is
// starting or stopping, only one of them may be.
func (m *Membership) isRefused(ctx context.Context, x Member) bool {
	if x.Meta.Address != "" && !m.dialRefused(ctx, x.Meta.Address) {
		return false
	}
	return m.dialRefused(ctx, x.Addr)
}

func (m *Membership) dialRefused(ctx context.Context, addr string) bool {
	c, err := m.config.network.dial(ctx, addr)
	if err == nil {
		c.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
