package quorum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"cistern/gossip/base/fault"
)

// Protocols on the site port.
const (
	ProtocolRaft   = "cistern-raft/1"   // raft's own RPCs
	ProtocolQuorum = "cistern-quorum/1" // forwarded changes, invitations and status requests
)

// Limits that apply to each gateway's Quorum.
const (
	MaxChangeBytes    = 256 << 10 // encoded size of one change
	maxFrameBytes     = MaxChangeBytes + 4<<10
	maxSnapshotBytes  = 64 << 20 // encoded size of all of a site's metadata
	maxProposals      = 128      // concurrent proposals on this gateway, both local and forwarded
	maxConnRequests   = 32       // concurrent requests per inbound ProtocolQuorum connection
	retainedSnapshots = 2
	trailingLogs      = 256 // entries retained behind a snapshot, so that a follower can catch up from the log after a short outage
	snapshotThreshold = 512 // entries between snapshots
	logCacheSize      = 256 // entries cached in memory for followers that are nearly up to date

	// diskTimeout limits whatever waits for the disks of other gateways: a vote, an append or a change. Each takes two
	// writes, and may have to wait for a third. A shorter limit would abandon the work on slow disks, and repeat it
	// forever. It is only a last resort: a dead connection fails after transport.DeadPeerTimeout.
	diskTimeout = 3 * stuckFlush

	leaderTimeout     = 5 * time.Second              // how long Propose looks for a leader
	responseTimeout   = diskTimeout + 10*time.Second // the client closes the connection when it expires
	requestTimeout    = 2 * time.Second              // for an invitation or a status request
	dialTimeout       = 3 * time.Second              // two round trips
	clientIdleTimeout = 30 * time.Second             // idle time after which the client redials
	serverIdleTimeout = 2 * clientIdleTimeout        // longer than the client's, so that no request is sent on a connection that is being closed
)

// Deadlines for the steps of a shutdown, measured from the moment Run's context is canceled. A step is
// abandoned at its deadline. The last deadline must expire before the agent stops waiting for Run.
const (
	transferDeadline = 3 * time.Second // transferring raft leadership
	pendingDeadline  = 5 * time.Second // waiting for pending changes
	shutdownDeadline = 7 * time.Second // shutting down raft, which sometimes never completes a future
)

// ErrShutdownTimeout is returned by Run if raft did not shut down in time. No changes are lost, because all of them
// are on disk. However, raft.db stays locked until the process exits, so Config.Dir cannot be reopened before
// then.
var ErrShutdownTimeout = errors.New("raft did not shut down and its file is still locked")

// Errors returned for proposals that produced no result.
var (
	// ErrUnknownOutcome means that the change may or may not have been applied. The caller can check the
	// image, or propose the change again if it is idempotent.
	ErrUnknownOutcome = fault.OutcomeUnknown.Errorf("it is unknown whether the change was applied")
	// ErrNoLeader means that the change was not applied because no raft leader was found in time.
	ErrNoLeader = fault.Unavailable.Errorf("the site has no raft leader")
	// ErrTooLarge means that the change was not applied because it exceeds the size limit. Retrying will not
	// help.
	ErrTooLarge = errors.New("the change is too large")
	// ErrStopped means that the change was not applied because this gateway is shutting down.
	ErrStopped = errors.New("the quorum is stopped")
)

// errNotLeader means that a change was definitely not applied because the gateway that received it is not the
// raft leader.
var errNotLeader = errors.New("not the raft leader")

// Port connects gateways to each other. *port.Port implements it.
type Port interface {
	Listener(protocol string) net.Listener
	Dial(ctx context.Context, addr, protocol string) (net.Conn, error)
}

// Profile holds the timeouts that depend on the network between the gateways.
type Profile struct {
	Heartbeat time.Duration // raft.Config.HeartbeatTimeout: how long a follower goes without hearing from the leader before it starts an election
	Election  time.Duration // raft.Config.ElectionTimeout: how long a candidate waits for votes
	Lease     time.Duration // raft.Config.LeaderLeaseTimeout: how long the leader goes without hearing from a majority before it steps down
	Commit    time.Duration // raft.Config.CommitTimeout: an idle leader resends its commit index within twice this time
	Overdue   time.Duration // time without a leader after which elections get this much longer
	Rank      time.Duration // delay between successive candidates after Suspect
}

// Wired returns the profile for gateways on a wired network. A shorter Heartbeat would not help, because
// gossip takes about a second to detect that a gateway has stopped.
func Wired() Profile {
	return Profile{Heartbeat: 500 * time.Millisecond, Election: 500 * time.Millisecond, Lease: 500 * time.Millisecond,
		Commit: time.Second, Overdue: 3 * time.Second, Rank: 80 * time.Millisecond}
}

// Wifi returns a profile that tolerates the latency spikes of a wireless link.
func Wifi() Profile {
	return Profile{Heartbeat: 600 * time.Millisecond, Election: 600 * time.Millisecond, Lease: 600 * time.Millisecond,
		Commit: time.Second, Overdue: 5 * time.Second, Rank: 150 * time.Millisecond}
}

// minFrequentTimeout is the lower bound for raft's timeouts without Config.RareHeartbeats. Raft sends the next
// heartbeat up to a fifth of the timeout after the response to the previous one, so this allows for the longest
// supported round trip, 500 ms. It must stay short, because an isolated follower takes up to three timeouts to
// notice, and has to stop draining before its successor starts.
const minFrequentTimeout = 750 * time.Millisecond

// Config is the configuration of one gateway's Quorum.
type Config struct {
	Dir     string // directory that holds raft.db
	Name    string // this gateway's name; unique within the site and never changed
	Address string // host:port at which other gateways reach this gateway's site port
	Port    Port
	Profile Profile
	Logger  *slog.Logger
	// RareHeartbeats reduces the rate of raft heartbeats between this gateway and others that also set it
	// (see gossip.Meta). The cost is that a gateway that is cut off takes longer to notice that it has no
	// raft leader.
	RareHeartbeats bool
}

func (c *Config) validate() error {
	switch {
	case c.Dir == "" || c.Name == "" || c.Address == "":
		return fmt.Errorf("quorum: dir (%q), name (%q) and address (%q) are required", c.Dir, c.Name, c.Address)
	case c.Port == nil:
		return errors.New("quorum: no port")
	}
	c.Profile = cmp.Or(c.Profile, Wired())
	if !c.RareHeartbeats {
		c.Profile.Heartbeat = max(c.Profile.Heartbeat, minFrequentTimeout)
		c.Profile.Election = max(c.Profile.Election, minFrequentTimeout)
		c.Profile.Lease = max(c.Profile.Lease, minFrequentTimeout)
	}
	c.Logger = cmp.Or(c.Logger, slog.Default())
	return nil
}

// Server is a gateway in raft's configuration.
type Server struct {
	Name    string `msgpack:"name"`
	Address string `msgpack:"address"`
	Voter   bool   `msgpack:"voter"`
}
