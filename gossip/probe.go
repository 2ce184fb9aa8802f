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
	// ErrConnRefused means that the member's host is up but refuses connections to its ports, so the process has
	// exited.
	ErrConnRefused = errors.New("connection refused: its process is not running")
	// ErrNoResponse means that the member did not respond. The host, the process or the network may have failed.
	ErrNoResponse = errors.New("no response")
	// ErrUnknownMember means that there is no member with the given name.
	ErrUnknownMember = errors.New("unknown gateway")
)

// Probe probes a member immediately and returns nil if its process responds.
//
// It returns [ErrConnRefused] if the process has exited, which takes only one round trip to detect, and
// [ErrNoResponse] if there is no response. If ctx is done first, the error matches both ErrNoResponse and ctx.Err().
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
	closed := make(chan bool, 1)
	responded := make(chan bool, 1)
	go func() { closed <- m.awaitPortsClosed(ctx, x) }()
	go func() {
		for range m.config.Profile.ProbeAttempts {
			if _, err := list.Ping(name, udp); err == nil {
				responded <- true
				return
			}
			if ctx.Err() != nil {
				break
			}
		}
		responded <- false
	}()
	for {
		select {
		case result := <-closed:
			if result {
				m.roster.reached(name, false)
				return ErrConnRefused
			}
			closed = nil
		case result := <-responded:
			m.roster.reached(name, result)
			if result {
				return nil
			}
			return ErrNoResponse
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ErrNoResponse, ctx.Err())
		}
	}
}

// minDialBackoff and maxDialBackoff are the initial and maximum backoff between attempts to connect to a gateway
// that is being probed.
const minDialBackoff, maxDialBackoff = 2 * time.Millisecond, 50 * time.Millisecond

// awaitPortsClosed dials a member's ports until they refuse the connection or ctx is canceled, and reports
// whether they did. It has to retry because the kernel closes the sockets of a killed process one at a time,
// and the caller may have noticed the first while the others are still open.
func (m *Membership) awaitPortsClosed(ctx context.Context, x Member) bool {
	backoff := retry.Backoff{Min: minDialBackoff, Max: maxDialBackoff}
	for !m.portsClosed(ctx, x) {
		if retry.Sleep(ctx, backoff.NextExact()) != nil {
			return false
		}
	}
	return true
}

// portsClosed reports whether both the member's site port and its gossip port are closed. While a process is
// starting or stopping, only one of them may be.
func (m *Membership) portsClosed(ctx context.Context, x Member) bool {
	if x.Meta.Address != "" && !m.isPortClosed(ctx, x.Meta.Address) {
		return false
	}
	return m.isPortClosed(ctx, x.Addr)
}

func (m *Membership) isPortClosed(ctx context.Context, addr string) bool {
	c, err := m.config.network.dial(ctx, addr)
	if err == nil {
		c.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
