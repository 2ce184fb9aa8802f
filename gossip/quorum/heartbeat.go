package quorum

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

// The raft leader sends each follower 5 to 10 heartbeats per Profile.Heartbeat, which accounted for three
// quarters of all packets on an idle site. Between gateways that both set Config.RareHeartbeats, a heartbeat
// is therefore sent only if the follower has not responded to any other message within rareHeartbeatInterval. In
// between, each side simulates the suppressed messages for its own raft.
//
// As a result, raft takes up to maxLeaderSilence longer to notice an unresponsive leader. Gossip notices first; see
// Keeper.replaceLeader.
const (
	rareHeartbeatInterval = 2 * time.Second
	// maxLeaderSilence is how long after the leader's last message a follower's raft still considers the leader
	// alive. It allows for one late message.
	maxLeaderSilence = 5 * rareHeartbeatInterval / 2
	// maxStep is the longest that the simulated response to a suppressed heartbeat is delayed. Without the
	// delay, raft would wake the process 25 times a second only to send nothing.
	maxStep = 250 * time.Millisecond
	// closedPause is how long a request takes to fail once the transport is closed.
	closedPause = 10 * time.Millisecond
)

// heartbeats tracks the most recent messages between this gateway's raft and its peers.
type heartbeats struct {
	rare bool          // Config.RareHeartbeats
	step time.Duration // interval between the heartbeats that this gateway simulates for its own raft

	handler    func(raft.RPC) // raft's fast path for heartbeats
	leaderSeen chan struct{}  // signaled when leader is updated; capacity 1

	mu           sync.Mutex
	rarePeers    map[raft.ServerID]time.Duration // round-trip times of the live followers that accept rare heartbeats
	lastResponse map[raft.ServerID]contact       // each follower's last response
	leader       contact                         // the leader's last message
	last         raft.AppendEntriesRequest       // the leader's last request, reduced to a heartbeat
}

// contact is the time and term of a gateway's last message.
type contact struct {
	at   time.Time
	term uint64
}

func newHeartbeats(c *Config) heartbeats {
	step := min(maxStep, c.Profile.Heartbeat/2, c.Profile.Lease/2)
	return heartbeats{rare: c.RareHeartbeats, step: step, leaderSeen: make(chan struct{}, 1),
		rarePeers: map[raft.ServerID]time.Duration{}, lastResponse: map[raft.ServerID]contact{}}
}

func isHeartbeat(r *raft.AppendEntriesRequest) bool {
	return r.PrevLogEntry == 0 && r.LeaderCommitIndex == 0 && len(r.Entries) == 0
}

// setRare records whether heartbeats to a follower may be suppressed from now on.
func (h *heartbeats) setRare(name string, rare bool, roundTrip time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.rarePeers, raft.ServerID(name))
	if rare && h.rare {
		h.rarePeers[raft.ServerID(name)] = roundTrip
	}
}

// canSkip reports whether a heartbeat can be skipped because the follower recently responded to another
// message. Raft sends such a message every 1 to 2 s, so a follower with a long round trip never gets a real
// heartbeat. If it did, the leader's lease would expire while it waited for the response.
func (h *heartbeats) canSkip(to raft.ServerID, term uint64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	last := h.lastResponse[to]
	roundTrip, agreed := h.rarePeers[to]
	return agreed && last.term == term && time.Since(last.at) < rareHeartbeatInterval+3*roundTrip
}

// recordResponse records a response from a follower.
func (h *heartbeats) recordResponse(from raft.ServerID, term uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lastResponse[from] = contact{time.Now(), term}
}

// resume stops suppressing heartbeats to a gateway until it responds again. Gateways with a long round trip
// are exempt; see canSkip.
func (h *heartbeats) resume(to raft.ServerID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.rarePeers[to] < h.step {
		delete(h.lastResponse, to)
	}
}

// recordLeader records a message from the raft leader.
func (h *heartbeats) recordLeader(r *raft.AppendEntriesRequest) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.rare || r.Term < h.leader.term {
		return
	}
	h.leader = contact{time.Now(), r.Term}
	h.last = raft.AppendEntriesRequest{RPCHeader: r.RPCHeader, Term: r.Term}
	chans.Wake(h.leaderSeen)
}

// recordClose records that a gateway closed a connection. If that gateway is the raft leader, its process has
// probably exited, so it is no longer considered alive.
func (h *heartbeats) recordClose(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if string(h.last.ID) == name {
		h.leader.at = time.Time{}
	}
}

// leaderHeartbeat returns a heartbeat from the raft leader and reports whether the leader is still considered
// alive.
func (h *heartbeats) leaderHeartbeat() (raft.AppendEntriesRequest, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.last, time.Since(h.leader.at) < maxLeaderSilence
}

// AppendEntries implements raft.Transport. It simulates a successful response to a heartbeat that can be
// skipped.
func (t *raftTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, r *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.filter.hasPassed(r.Term) {
		return errStaleTerm
	}
	if isHeartbeat(r) && t.heartbeats.canSkip(id, r.Term) {
		select {
		case <-time.After(retry.UntilNext(t.heartbeats.step)):
		case <-t.done:
		}
		*resp = raft.AppendEntriesResponse{RPCHeader: rpcHeader, Term: r.Term, Success: true}
		return nil
	}
	err := t.NetworkTransport.AppendEntries(id, to, r, resp)
	if err != nil {
		t.heartbeats.resume(id)
		if chans.IsReady(t.done) { // raft no longer backs off, so a leadership transfer would spin until it has stopped
			time.Sleep(closedPause)
		}
		return err
	}
	t.heartbeats.recordResponse(id, r.Term)
	if resp.Term > r.Term {
		return t.filter.onLaterTerm(string(id), r, resp)
	}
	return nil
}

// SetHeartbeatHandler implements raft.Transport. Raft calls it once, before anything runs.
func (t *raftTransport) SetHeartbeatHandler(handle func(raft.RPC)) {
	t.heartbeats.handler = handle
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		handle(rpc)
		t.heartbeats.recordLeader(rpc.Command.(*raft.AppendEntriesRequest))
	})
}

// replayHeartbeats replays the leader's last heartbeat to the local raft for as long as the leader is
// considered alive. The only effect is to refresh raft's time of last contact.
func (t *raftTransport) replayHeartbeats() {
	h := &t.heartbeats
	next := time.NewTimer(h.step)
	defer next.Stop()
	for {
		select {
		case <-h.leaderSeen:
			next.Reset(retry.UntilNext(h.step))
		case <-next.C:
			last, alive := h.leaderHeartbeat()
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
