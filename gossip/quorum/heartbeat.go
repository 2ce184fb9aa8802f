package quorum

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/retry"
)

// Raft's leader sends each follower 5 to 10 heartbeats within Profile.Heartbeat. They were three quarters of all
// packets of a site at rest. Between gateways that agree (Config.RareHeartbeats) a heartbeat is sent only if no
// other message was answered within heartbeatEvery. Meanwhile each side answers its own raft.
//
// Raft then notices a silent leader later, by up to silenceMax. Gossip notices it first, see
// Keeper.replaceLeader.
const (
	heartbeatEvery = 2 * time.Second
	// silenceMax is how long a follower's raft takes its leader for alive after the leader's last message.
	// It allows for one message that comes late.
	silenceMax = 5 * heartbeatEvery / 2
	// stepMax is how long raft waits at most for the answer to a heartbeat that is not sent. Without it raft
	// would wake the process 25 times a second to send nothing.
	stepMax = 250 * time.Millisecond
)

// heartbeats has the last messages between this gateway's raft and the others.
type heartbeats struct {
	rare bool          // Config.RareHeartbeats
	step time.Duration // between heartbeats that this gateway simulates for its own raft

	handler    func(raft.RPC) // raft's fast path for heartbeats
	leaderSeen chan struct{}  // gets a value when leader is updated; buffers one

	mu       sync.Mutex
	agreed   map[raft.ServerID]time.Duration // round trips of the followers that are alive and accept rare heartbeats
	answered map[raft.ServerID]contact       // followers' last answers
	leader   contact                         // its last message
	last     raft.AppendEntriesRequest       // of the leader, as a heartbeat
}

// contact is the time and term of a gateway's last message.
type contact struct {
	at   time.Time
	term uint64
}

func newHeartbeats(c *Config) heartbeats {
	step := min(stepMax, c.Profile.Heartbeat/2, c.Profile.Lease/2)
	return heartbeats{rare: c.RareHeartbeats, step: step, leaderSeen: make(chan struct{}, 1),
		agreed: map[raft.ServerID]time.Duration{}, answered: map[raft.ServerID]contact{}}
}

func isHeartbeat(r *raft.AppendEntriesRequest) bool {
	return r.PrevLogEntry == 0 && r.LeaderCommitIndex == 0 && len(r.Entries) == 0
}

// agree notes whether heartbeats to a follower may be rare from now on.
func (h *heartbeats) agree(name string, yes bool, roundTrip time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.agreed, raft.ServerID(name))
	if yes && h.rare {
		h.agreed[raft.ServerID(name)] = roundTrip
	}
}

// mayRest reports whether a heartbeat need not be sent: the follower has recently answered another message. Raft sends one
// every 1 to 2 s, so a distant follower never gets a heartbeat. The leader's lease would end while it waits for the answer.
func (h *heartbeats) mayRest(to raft.ServerID, term uint64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	last := h.answered[to]
	roundTrip, agreed := h.agreed[to]
	return agreed && last.term == term && time.Since(last.at) < heartbeatEvery+3*roundTrip
}

// noteAnswer notes that a follower has answered.
func (h *heartbeats) noteAnswer(of raft.ServerID, term uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.answered[of] = contact{time.Now(), term}
}

// resume makes raft send every heartbeat to a gateway again, until the gateway answers. Distant gateways get none: see mayRest.
func (h *heartbeats) resume(to raft.ServerID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.agreed[to] < h.step {
		delete(h.answered, to)
	}
}

// noteLeader notes a message of the raft leader.
func (h *heartbeats) noteLeader(r *raft.AppendEntriesRequest) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.rare || r.Term < h.leader.term {
		return
	}
	h.leader = contact{time.Now(), r.Term}
	h.last = raft.AppendEntriesRequest{RPCHeader: r.RPCHeader, Term: r.Term}
	retry.Wake(h.leaderSeen)
}

// noteClosed notes that a gateway has closed a connection. If it was the raft leader, its process has
// probably ended, so the leader no longer counts as alive.
func (h *heartbeats) noteClosed(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if string(h.last.ID) == name {
		h.leader.at = time.Time{}
	}
}

// lastOfLeader returns a heartbeat of the raft leader, and whether the leader still counts as alive.
func (h *heartbeats) lastOfLeader() (raft.AppendEntriesRequest, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.last, time.Since(h.leader.at) < silenceMax
}

// AppendEntries implements raft.Transport. A heartbeat that need not be sent counts as answered.
func (t *raftTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, r *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse) error {
	if t.filter.hasPassed(r.Term) {
		return errFormerTerm
	}
	if isHeartbeat(r) && t.heartbeats.mayRest(id, r.Term) {
		select {
		case <-time.After(retry.UntilNext(t.heartbeats.step)):
		case <-t.done:
		}
		*a = raft.AppendEntriesResponse{RPCHeader: rpcHeader, Term: r.Term, Success: true}
		return nil
	}
	err := t.NetworkTransport.AppendEntries(id, to, r, a)
	if err != nil {
		t.heartbeats.resume(id)
		return err
	}
	t.heartbeats.noteAnswer(id, r.Term)
	return nil
}

// SetHeartbeatHandler implements raft.Transport. Raft calls it once, before anything runs.
func (t *raftTransport) SetHeartbeatHandler(handle func(raft.RPC)) {
	t.heartbeats.handler = handle
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		handle(rpc)
		t.heartbeats.noteLeader(rpc.Command.(*raft.AppendEntriesRequest))
	})
}

// repeatHeartbeats gives this gateway's raft the leader's last heartbeat again, as long as the leader counts
// as alive. That changes nothing but the time of the last contact.
func (t *raftTransport) repeatHeartbeats() {
	h := &t.heartbeats
	next := time.NewTimer(h.step)
	defer next.Stop()
	for {
		select {
		case <-h.leaderSeen:
			next.Reset(retry.UntilNext(h.step))
		case <-next.C:
			last, alive := h.lastOfLeader()
			if !alive {
				continue
			}
			if t.filter.follows(last.Term) {
				h.handler(raft.RPC{Command: &last, RespChan: make(chan raft.RPCResponse, 1)})
			}
			next.Reset(retry.UntilNext(h.step))
		case <-t.done:
			return
		}
	}
}
