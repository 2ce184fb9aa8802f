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
	// ErrRefused means that the member's machine answers, but its ports are
	// closed: the process has ended.
	ErrRefused = errors.New("connection refused: its process is not running")
	// ErrSilent means that no answer came. The machine, the process or the
	// network may have failed.
	ErrSilent = errors.New("no answer")
	// ErrUnknownMember means that there is no member with the given name.
	ErrUnknownMember = errors.New("unknown gateway")
)

// Probe probes a member at once. It returns nil if the process has answered,
// ErrRefused if the process has ended, and ErrSilent if there was no answer. After a
// crash of the process, ErrRefused takes one round trip.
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

// refusedWait and refusedWaitMax are the first and the longest pause between two
// attempts to connect to a gateway that is being probed.
const refusedWait, refusedWaitMax = 2 * time.Millisecond, 50 * time.Millisecond

// becomesRefused connects to a member's ports until they are closed, or ctx ends. It
// repeats that because the kernel closes the sockets of a killed process one after
// another. The caller may have noticed the first one while the others are still open.
func (m *Membership) becomesRefused(ctx context.Context, x Member) bool {
	pause := retry.Backoff{Min: refusedWait, Max: refusedWaitMax}
	for !m.isRefused(ctx, x) {
		if retry.Sleep(ctx, pause.NextExact()) != nil {
			return false
		}
	}
	return true
}

// isRefused reports whether the member's site port and gossip port are both closed.
// While a process starts or stops, only one of them may be closed.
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
