package mqtt

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/bridge/status"
)

// detailsTimeout limits the time that DeviceDetails spends reading logs.
const detailsTimeout = time.Second

// DeviceDetails returns the entries of [Server.Devices] that have a client ID, one for each user, together with
// their subscriptions and queues.
func (s *Server) DeviceDetails(ctx context.Context, client string) (all []status.Device) {
	ctx, cancel := context.WithTimeout(ctx, detailsTimeout)
	defer cancel()
	s.eachDevice(func(d status.Device, c *conn) bool {
		switch {
		case d.Client != client:
			return true
		case c != nil:
			d.Session = c.describeSession(ctx)
		case d.Persistent:
			d.Session = s.describeStoredSession(ctx, &d)
		default:
			d.Session = describeState(&session.State{})
		}
		d.Session = cmp.Or(d.Session, &status.Session{Unknown: true})
		all = append(all, d)
		return true
	})
	return all
}

// describeState returns a session without its queue.
func describeState(state *session.State) *status.Session {
	out := &status.Session{Subscriptions: []status.Subscription{}, InFlight: len(state.Unacked)}
	for _, sub := range state.Subscriptions {
		out.Subscriptions = append(out.Subscriptions, status.Subscription{Filter: sub.Filter, QoS: sub.Options.QoS()})
	}
	slices.SortFunc(out.Subscriptions, func(a, b status.Subscription) int { return cmp.Compare(a.Filter, b.Filter) })
	return out
}

// describeSession returns nil while the session is being restored or closed. It may be called from any
// goroutine.
func (c *conn) describeSession(ctx context.Context) *status.Session {
	state := c.state()
	c.mu.Lock()
	d := c.deliveries
	inFlight := 0
	hasQueue := false
	if d != nil {
		inFlight = len(d.unacked) + len(d.unsent)
		hasQueue = len(d.queue) > 0 || d.behind
	}
	c.mu.Unlock()
	if state == nil {
		return nil
	}
	out := describeState(state)
	out.InFlight = inFlight // includes those of shared subscriptions
	if d != nil && (hasQueue || !d.reader.IsLive()) {
		out.Queued, out.Incomplete = c.s.countQueue(ctx, &queue{client: c.client, permissions: c.permissions(), state: state, hasQoS0: true})
	}
	return out
}

// describeStoredSession returns the session of an offline device, or nil if it can't be read.
func (s *Server) describeStoredSession(ctx context.Context, d *status.Device) *status.Session {
	all, err := s.sessions.(session.Lister).StoredFor(ctx, d.Client) // only a Lister has offline sessions
	i := slices.IndexFunc(all, func(stored session.Stored) bool { return cmp.Or(stored.Owner.User, stored.Owner.Claimed) == d.User })
	if err != nil || i < 0 {
		return nil
	}
	out := describeState(all[i].State)
	out.Queued, out.Incomplete = s.countQueue(ctx, &queue{client: d.Client, permissions: s.permissionsOf(all[i].Owner, d.Client), state: all[i].State, hasQoS0: s.config.QueueQoS0})
	return out
}

// queue selects the messages that a session has yet to receive. They are not stored as a queue, but stay in the
// logs, so counting them means reading the logs from the session's positions.
type queue struct {
	client      string
	permissions auth.Permissions // nil if the client may receive any topic
	state       *session.State
	hasQoS0     bool // deliveries at QoS 0 are queued too
}

// countQueue returns the length of q, and whether that is only a lower bound because ctx was canceled or a log is
// unavailable. Only one queue is counted at a time, so that operators can't take the CPU or the disk from devices.
func (s *Server) countQueue(ctx context.Context, q *queue) (n int64, incomplete bool) {
	q.state.Subscriptions = slices.DeleteFunc(q.state.Subscriptions, func(sub packet.Subscription) bool {
		return fanout.SharedFilter(sub.Filter) != "" || (sub.Options.QoS() == 0 && !q.hasQoS0)
	})
	if len(q.state.Subscriptions) == 0 || len(q.state.Positions) == 0 {
		return 0, false
	}
	select {
	case s.counting <- struct{}{}:
	case <-ctx.Done():
		return 0, true
	}
	var count atomic.Int64
	complete := make(chan bool, 1)
	go func() { // a read from another gateway may outlast ctx
		defer func() { <-s.counting }()
		ok := true
		for _, p := range s.partitions("#") {
			position := q.state.Positions[p] // 0 if the partition is newer than the session
			err := s.fanout.Scan(ctx, p, position, q.matches, func(m *record.Message) {
				if q.holds(m) {
					count.Add(1)
				}
			})
			ok = ok && err == nil
		}
		complete <- ok
	}()
	select {
	case ok := <-complete:
		return count.Load(), !ok
	case <-ctx.Done():
		return count.Load(), true
	}
}

func (q *queue) matches(topic string) bool {
	subscribed := slices.ContainsFunc(q.state.Subscriptions, func(sub packet.Subscription) bool { return packet.Match(sub.Filter, topic) })
	return subscribed && (q.permissions == nil || q.permissions.MayReceive(topic))
}

// holds reports whether a message on a topic that matches would be delivered.
func (q *queue) holds(m *record.Message) bool {
	if m.Expired(time.Now()) || (m.QoS == 0 && !q.hasQoS0) {
		return false
	}
	wanted := false
	exact := false
	for _, sub := range q.state.Subscriptions {
		isOwn := sub.Options.NoLocal() && m.Client == q.client
		isOlder := m.Offset < q.state.Starts[sub.Filter][m.Partition]
		if !isOwn && !isOlder && packet.Match(sub.Filter, m.Topic) {
			wanted = true
			exact = exact || sub.Filter == m.Topic
		}
	}
	if m.Command != nil && exact { // a wildcard gets a copy of every command
		return IsAddressee(m.Command.Device, q.client, exact)
	}
	return wanted
}
