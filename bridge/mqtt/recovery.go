package mqtt

import (
	"context"
	"slices"
	"sync"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const (
	// settleDelay is the time allowed for a failed gateway's records to reach the other replicas.
	settleDelay = time.Second
	// recoverTimeout limits the search for packet IDs. Messages that have not been found by then may be stored
	// twice.
	recoverTimeout = 20 * time.Second
)

// committedLogs reads the committed records of the site's partitions. The Server implements it.
type committedLogs interface {
	highWatermark(metadata.PartitionID) (offset int64, ok bool)
	awaitCommitted(context.Context, metadata.PartitionID)
	scan(ctx context.Context, p metadata.PartitionID, from int64, visit func(*batch.Record)) error
}

// recovery finds the QoS 2 messages that a client's earlier connections stored but did not save in its session;
// incoming.go describes the protocol. A Server has one, which is safe for concurrent use.
type recovery struct {
	logs     committedLogs
	sessions session.Store
	limiter  *loglimit.Logger

	mu        sync.Mutex                  // acquired before conn.mu
	unsettled map[string][]*unsettledConn // by session key
}

// unsettledConn is a connection that ended before its QoS 2 messages were committed. The client's next
// connection waits for the results, because a message may be stored again only if it was not committed.
type unsettledConn struct {
	sessionKey string
	waiter     waiter
	settled    chan struct{} // closed when all records have a result, or the server shuts down
}

func newRecovery(logs committedLogs, sessions session.Store, limiter *loglimit.Logger) *recovery {
	return &recovery{
		logs:      logs,
		sessions:  sessions,
		limiter:   limiter,
		unsettled: map[string][]*unsettledConn{},
	}
}

// addUnsettled delays the searches for a session until settle is called.
func (r *recovery) addUnsettled(sessionKey string, w waiter) *unsettledConn {
	u := &unsettledConn{sessionKey: sessionKey, waiter: w, settled: make(chan struct{})}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unsettled[sessionKey] = append(r.unsettled[sessionKey], u)
	return u
}

// settle undoes addUnsettled.
func (r *recovery) settle(u *unsettledConn) {
	close(u.settled)
	r.mu.Lock()
	defer r.mu.Unlock()
	key := u.sessionKey
	r.unsettled[key] = slices.DeleteFunc(r.unsettled[key], func(x *unsettledConn) bool { return x == u })
	if len(r.unsettled[key]) == 0 {
		delete(r.unsettled, key)
	}
}

// wakeUnsettled makes the unsettled connections notice a shutdown.
func (r *recovery) wakeUnsettled() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, open := range r.unsettled {
		for _, u := range open {
			u.waiter.stopWaiting()
		}
	}
}

// awaitSettled waits for the results of records from a session's earlier connections to this gateway.
func (r *recovery) awaitSettled(ctx context.Context, sessionKey string) {
	r.mu.Lock()
	open := slices.Clone(r.unsettled[sessionKey])
	r.mu.Unlock()
	for _, u := range open {
		_ = chans.Await(ctx, u.settled)
	}
}

// search adds the packet IDs that are in the logs but not in the saved session s to found. It returns the session
// store's error if the search cannot start. A partition that cannot be searched is reported as an incident.
func (r *recovery) search(ctx context.Context, sessionKey, client string, s *session.State, found *exchanges) error {
	ctx, cancel := context.WithTimeout(ctx, recoverTimeout)
	defer cancel()
	r.awaitSettled(ctx, sessionKey)
	// A gateway that can save the session is connected to its site, and will find every record.
	if err := r.sessions.Save(ctx, sessionKey, func() *session.State { return s }); err != nil && !session.IsNoSpace(err) {
		return err
	}
	_ = retry.Sleep(ctx, settleDelay) // scan reports a canceled ctx
	for p, from := range s.Published {
		r.logs.awaitCommitted(ctx, p)
		err := r.logs.scan(ctx, p, from, func(stored *batch.Record) {
			n, ok := record.ParseNumbered(stored, client)
			if ahead := n.Number - s.Number; !ok || ahead > packet.MaxPacketIDs {
				return
			}
			topic := record.UnsafeBytes(record.TopicOf(stored))
			found.addRecovered(n.PacketID, n.Number, contentChecksum(topic, stored.Value))
		})
		if err != nil {
			r.limiter.Warn("mqtt: could not search for a failed gateway's QoS 2 messages; they may be stored twice", incident.Duplicates.Attr(), "client", client, "partition", p.String(), "error", err)
		}
	}
	return nil
}
