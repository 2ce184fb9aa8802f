package quorum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"
)

// Protocols on the site port.
const (
	ProtocolRaft   = "cistern-raft"   // between the raft libraries
	ProtocolQuorum = "cistern-quorum" // forwarded changes, invitations and status requests
)

// Limits of one gateway's quorum.
const (
	ChangeBytesMax   = 256 << 10 // one change, encoded
	frameBytesMax    = ChangeBytesMax + 4<<10
	snapshotBytesMax = 64 << 20 // the whole metadata of a site, encoded
	proposalsMax     = 128      // concurrent changes at this gateway, its own and forwarded ones
	connRequestsMax  = 32       // concurrent requests on an inbound connection of ProtocolQuorum
	snapshotsRetain  = 2
	trailingLogs     = 256 // entries kept behind a snapshot, so that a follower needs no snapshot after a short absence
	snapshotEvery    = 512 // entries between snapshots
	logCache         = 256 // entries kept in memory for followers that are nearly up to date

	forwardTimeoutMax = 30 * time.Second // for a forwarded change at the leader
	answerTimeout     = 40 * time.Second // longer than forwardTimeoutMax; then the client ends the connection
	requestTimeout    = 2 * time.Second  // for an invitation or a status request
	dialTimeout       = 3 * time.Second  // two round trips
	connIdle          = 30 * time.Second // after which the client dials again
	connIdleServer    = 2 * connIdle     // longer than the client's, so that no request meets a closing connection
)

// Deadlines of the steps of a shutdown, counted from the end of Run's context. Each
// step is given up at its deadline. The last one has to come before the agent stops
// waiting for Run.
const (
	stopHandOver = 3 * time.Second // transfer of raft leadership
	stopSettle   = 5 * time.Second // pending changes
	stopEnd      = 7 * time.Second // raft itself, which sometimes never completes a future
)

// ErrNotEnded is returned by Run if raft did not end in time. No change is lost: all
// of them are on flash. But raft.db stays locked until the process ends, and Config.Dir
// can't be opened again before.
var ErrNotEnded = errors.New("raft did not end and keeps its file locked")

// Errors of proposals without a result.
var (
	// ErrUnknownOutcome means that the change may have been made or not. Check
	// the image, or propose the change again if making it twice does no harm.
	ErrUnknownOutcome = errors.New("it is unknown whether the change was made")
	// ErrNoLeader means that the change was not made: no raft leader was found in time.
	ErrNoLeader = errors.New("the site has no raft leader")
	// ErrTooLarge means that the change was not made and never will be.
	ErrTooLarge = errors.New("the change is too large")
	// ErrStopped means that the change was not made because this gateway stops.
	ErrStopped = errors.New("the quorum is stopped")
)

// errNotLeader means that a change was certainly not made, because the gateway that
// got it is not the raft leader.
var errNotLeader = errors.New("not the raft leader")

// Port connects gateways to each other. *port.Port implements it.
type Port interface {
	Listener(protocol string) net.Listener
	Dial(ctx context.Context, addr, protocol string) (net.Conn, error)
}

// Profile holds the times that depend on the network between the gateways.
type Profile struct {
	Heartbeat time.Duration // raft.Config.HeartbeatTimeout: time without a message of the leader after which others stand for election
	Election  time.Duration // raft.Config.ElectionTimeout: how long a candidate waits for votes
	Lease     time.Duration // raft.Config.LeaderLeaseTimeout: time without answers of a majority after which the leader steps down
	Commit    time.Duration // raft.Config.CommitTimeout: an idle leader repeats its commit index within twice this
	RPC       time.Duration // for one raft request, a follower's slow fsync included
	Rank      time.Duration // delay between one candidate and the next after Suspect
}

// Wired is for gateways on a cable. A shorter Heartbeat would gain nothing: gossip
// needs 0.8 to 1 s to detect a gateway that has stopped.
func Wired() Profile {
	return Profile{Heartbeat: 500 * time.Millisecond, Election: 500 * time.Millisecond, Lease: 500 * time.Millisecond,
		Commit: time.Second, RPC: 3 * time.Second, Rank: 80 * time.Millisecond}
}

// Wifi tolerates the pauses of a radio link.
func Wifi() Profile {
	return Profile{Heartbeat: 600 * time.Millisecond, Election: 600 * time.Millisecond, Lease: 600 * time.Millisecond,
		Commit: time.Second, RPC: 5 * time.Second, Rank: 150 * time.Millisecond}
}

// Config is the configuration of one gateway's Quorum.
type Config struct {
	Dir     string // holds raft.db
	Name    string // of this gateway; unique on the site, never changed
	Address string // host:port of its site port, as other gateways reach it
	Port    Port
	Profile Profile
	Logger  *slog.Logger
	// RareHeartbeats makes raft's heartbeats rare between this gateway and others that have it set as well
	// (gossip.Meta). In return, a gateway that is cut off notices later that it has no raft leader.
	RareHeartbeats bool
}

func (c *Config) validate() error {
	switch {
	case c.Dir == "" || c.Name == "" || c.Address == "":
		return fmt.Errorf("quorum: dir (%q), name (%q) and address (%q) are needed", c.Dir, c.Name, c.Address)
	case c.Port == nil:
		return errors.New("quorum: no port")
	}
	c.Profile = cmp.Or(c.Profile, Wired())
	c.Logger = cmp.Or(c.Logger, slog.Default())
	return nil
}

// Server is a gateway in raft's configuration.
type Server struct {
	Name    string
	Address string
	Voter   bool
}
