package group

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/auth"
	"cistern/bridge/problem"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/quota"
	"cistern/segstore/table"
)

// Table stores offsets and groups. It is implemented by *table.Table.
type Table interface {
	Lead() (epoch int32, leads bool)
	WatchLead() (changed <-chan struct{}, end func())
	AwaitEnd(ctx context.Context) error
	Get(key string) (value []byte, ok bool)
	Range(prefix string) iter.Seq2[string, []byte]
	Write(ctx context.Context, epoch int32, delay time.Duration, changes []table.Change) error
	Timeout(base time.Duration) time.Duration
}

// Users provides the gateway's user accounts. It is implemented by *users.Verifier.
type Users interface {
	Account(user string) auth.Account
	Problem() error // non-nil if some users could not be loaded
}

// Config configures a [Coordinator].
type Config struct {
	Table  Table
	Users  Users // nil if no users are defined
	Logger *slog.Logger

	// MayReadMore reports whether user may read some stream that other may not. It must not block. It is nil
	// if all users may read everything.
	MayReadMore func(user, other string) bool

	Report func(problem.Problem) // notifies the operator; must not block, and may be nil
}

// Coordinator serves consumer group requests while this gateway leads the table.
type Coordinator struct {
	table       Table
	users       Users
	mayReadMore func(user, other string) bool
	report      func(problem.Problem)
	log         *slog.Logger
	limiter     *loglimit.Logger // for warnings that clients can trigger

	mu     sync.Mutex
	epoch  int32             // the table's leader epoch for which groups is valid, or notLeading
	groups map[string]*group // indexed by key; see groupKey
	next   time.Time         // when Run will next check the groups
	wake   chan struct{}     // wakes Run

	created int64 // number of groups created so far
	limits  limits

	writes  []*write // queued writes, oldest first
	writing bool     // whether a write is awaiting acknowledgment
	full    bool     // whether the last write failed for lack of space
	queued  chan struct{}
	age     uint64 // sequence number of the last write; see offsetValue

	responses []func() // called after mu is released
}

const notLeading = -1

// New returns a Coordinator. It rejects requests until Run is called.
func New(cfg Config) *Coordinator {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Report == nil {
		cfg.Report = func(problem.Problem) {}
	}
	if cfg.MayReadMore == nil {
		cfg.MayReadMore = func(string, string) bool { return false }
	}
	return &Coordinator{table: cfg.Table, users: cfg.Users, mayReadMore: cfg.MayReadMore,
		report: cfg.Report, limits: newLimits(func(s quota.Shortage) { cfg.Report(problem.FromShortage(s)) }),
		log: cfg.Logger, limiter: loglimit.New(cfg.Logger), epoch: notLeading, groups: map[string]*group{},
		wake: make(chan struct{}, 1), queued: make(chan struct{}, 1)}
}

// Run tracks the table's leadership and enforces session and rebalance timeouts. When ctx is canceled, it
// responds to any waiting members with NOT_COORDINATOR and returns nil.
func (c *Coordinator) Run(ctx context.Context) error {
	changed, end := c.table.WatchLead()
	defer end()
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() { c.writeAll(ctx) })
	defer c.resign()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for ctx.Err() == nil {
		c.followLeadership(ctx)
		timer.Reset(c.advanceAll())
		select {
		case <-ctx.Done():
		case <-changed:
		case <-c.wake:
		case <-timer.C:
		}
	}
	return nil
}

// followLeadership resigns if this gateway no longer leads the table, and loads the groups if it has just become
// the leader.
func (c *Coordinator) followLeadership(ctx context.Context) {
	epoch, leads := c.table.Lead()
	c.mu.Lock()
	known := c.epoch
	c.mu.Unlock()
	if leads && epoch == known {
		return
	}
	if known != notLeading {
		c.resign()
	}
	if !leads {
		return
	}
	// No timeout: on a busy disk, each new attempt would wait for another flush. Serve notices if the epoch has changed.
	if c.table.AwaitEnd(ctx) == nil {
		c.load(epoch)
	}
}

// resign fails all waiting requests and drops the groups from memory.
func (c *Coordinator) resign() {
	c.mu.Lock()
	defer c.unlock()
	c.epoch = notLeading
	for _, g := range c.groups {
		g.enter(dead)
		for _, m := range g.members {
			c.failWaiters(m, kerr.NotCoordinator.Code)
		}
	}
	clear(c.groups)
	for _, w := range c.writes {
		w.done(kerr.NotCoordinator.Code)
	}
	c.writes = nil
}

// advanceAll applies all state changes that are due, and returns the time until the next one.
func (c *Coordinator) advanceAll() time.Duration {
	c.mu.Lock()
	defer c.unlock()
	now := time.Now()
	c.next = time.Time{} // keeps schedule from waking Run
	for _, g := range c.groups {
		c.advance(g)
	}
	c.next = now.Add(checkInterval)
	for _, g := range c.groups {
		if g.due.Before(c.next) {
			c.next = g.due
		}
	}
	return c.next.Sub(now)
}

// schedule makes Run check the groups no later than at.
func (c *Coordinator) schedule(at time.Time) {
	if at.Before(c.next) {
		c.next = at
		chans.Wake(c.wake)
	}
}

// unlock releases mu and then sends the responses that were queued while it was held.
func (c *Coordinator) unlock() {
	responses := c.responses
	c.responses = nil
	c.mu.Unlock()
	for _, reply := range responses {
		reply()
	}
}

// Serve handles a request of one of the types in [Routes]. It does not block, and respond is called exactly
// once, from any goroutine. ctx must be canceled when the client's connection closes.
func (c *Coordinator) Serve(ctx context.Context, from Client, req kmsg.Request, respond func(kmsg.Response)) {
	epoch, leads := c.table.Lead()
	c.mu.Lock()
	defer c.unlock()
	reply := func(r kmsg.Response) { c.responses = append(c.responses, func() { respond(r) }) }
	switch {
	case !leads:
		reply(Rejection(req, kerr.NotCoordinator.Code))
		return
	case epoch != c.epoch:
		chans.Wake(c.wake)
		reply(Rejection(req, kerr.CoordinatorLoadInProgress.Code))
		return
	case !c.authorizeRequest(from, req):
		reply(Rejection(req, kerr.GroupAuthorizationFailed.Code))
		return
	}
	switch r := req.(type) {
	case *kmsg.JoinGroupRequest:
		c.join(ctx, from, r, reply)
	case *kmsg.SyncGroupRequest:
		c.sync(r, reply)
	case *kmsg.HeartbeatRequest:
		reply(Rejection(r, c.heartbeat(r)))
	case *kmsg.LeaveGroupRequest:
		reply(c.leave(r))
	case *kmsg.OffsetCommitRequest:
		c.commit(from, r, reply)
	case *kmsg.OffsetFetchRequest:
		c.fetchAfterCommits(from, r, reply)
	case *kmsg.OffsetDeleteRequest:
		c.deleteOffsets(from, r, reply)
	case *kmsg.DescribeGroupsRequest:
		reply(c.describe(from, r))
	case *kmsg.ListGroupsRequest:
		reply(c.list(from, r))
	case *kmsg.DeleteGroupsRequest:
		c.deleteGroups(from, r, reply)
	default:
		reply(Rejection(req, kerr.UnsupportedVersion.Code))
	}
}
