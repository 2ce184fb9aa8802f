package quorum

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/raft"
)

// rejects responds with an error to a request that must not reach raft, and reports whether it did. Such a
// request carries either entries that would make raft panic or a log that contradicts the entries this
// gateway has applied.
func (t *raftTransport) rejects(rpc *raft.RPC) bool {
	switch r := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		var err error
		for _, l := range r.Entries {
			err = errors.Join(err, checkEntry(l))
		}
		if err == nil {
			err = t.checkDiverged(t.filter.compareEntries(r))
		}
		if err != nil {
			rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: rpcHeader, Term: r.Term}, err)
			return true
		}
	case *raft.InstallSnapshotRequest:
		if err := errors.Join(checkConfiguration(r.Configuration), t.checkDiverged(t.filter.compareSnapshot(r))); err != nil {
			_, _ = io.Copy(io.Discard, rpc.Reader)
			rpc.Respond(&raft.InstallSnapshotResponse{RPCHeader: rpcHeader, Term: r.Term}, err)
			return true
		}
	}
	return false
}

var rpcHeader = raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}

// checkDiverged shuts down this gateway's Quorum if err is ErrDiverged. It returns err.
func (t *raftTransport) checkDiverged(err error) error {
	if errors.Is(err, ErrDiverged) {
		t.filter.diverge(err)
	}
	return err
}

// ballotFromRPC returns the ballot in a vote or pre-vote request. It returns false for any other request.
func ballotFromRPC(rpc *raft.RPC) (ballot, bool) {
	switch r := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		return ballot{string(r.ID), r.Term, entryID{r.LastLogIndex, r.LastLogTerm}, false}, true
	case *raft.RequestPreVoteRequest:
		return ballot{string(r.ID), r.Term, entryID{r.LastLogIndex, r.LastLogTerm}, true}, true
	}
	return ballot{}, false
}

// votingID implements rpcFilter. Raft denies its vote to a non-voter. But that one is a candidate only if its own log
// promotes it, and if that log is the longest, nobody else may be able to win (Raft thesis, section 4.1). So its
// request gets a voter's ID. Raft uses the ID for this check only: it still compares the logs, and records the vote
// by the candidate's address.
func (q *Quorum) votingID(candidate string) string {
	servers := q.Servers()
	voters := voterNames(servers)
	isNonvoter := slices.ContainsFunc(servers, func(s Server) bool { return s.Name == candidate && !s.Voter })
	if isNonvoter && len(voters) > 0 {
		return voters[0]
	}
	return candidate
}

func setCandidateID(rpc *raft.RPC, id string) {
	switch r := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		r.ID = []byte(id)
	case *raft.RequestPreVoteRequest:
		r.ID = []byte(id)
	}
}

// rejectsVote denies a vote that raft would grant but this gateway must not, and reports whether it did. If
// the gateway's disk was replaced or restored from an older image, its log may be missing entries that it
// acknowledged. Its vote could then elect a leader that never had those entries.
func (t *raftTransport) rejectsVote(rpc *raft.RPC, b ballot) bool {
	ok, term := t.filter.mayVote(b)
	switch {
	case ok:
		return false
	case b.pre:
		rpc.Respond(&raft.RequestPreVoteResponse{RPCHeader: rpcHeader, Term: term}, nil)
	default:
		rpc.Respond(&raft.RequestVoteResponse{RPCHeader: rpcHeader, Term: term}, nil)
	}
	return true
}

// checkEntry returns an error for an entry that would make raft panic: one whose type only a newer version
// knows, or a configuration that cannot be decoded.
func checkEntry(l *raft.Log) error {
	switch {
	case l == nil || l.Type > raft.LogConfiguration:
		return fmt.Errorf("raft entry of an unknown type: %w", errNewer)
	case l.Type == raft.LogConfiguration:
		return checkConfiguration(l.Data)
	}
	return nil
}

func checkConfiguration(b []byte) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("raft configuration: %v", p)
		}
	}()
	raft.DecodeConfiguration(b)
	return nil
}
