package quorum

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"
)

// refuses answers requests that must not reach raft, and reports whether rpc was one. They carry entries on
// which raft would panic, or a log that contradicts the entries applied here.
func (t *raftTransport) refuses(rpc *raft.RPC) bool {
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
			io.Copy(io.Discard, rpc.Reader)
			rpc.Respond(&raft.InstallSnapshotResponse{RPCHeader: rpcHeader, Term: r.Term}, err)
			return true
		}
	}
	return false
}

var rpcHeader = raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}

// checkDiverged ends this gateway's quorum if err is ErrDiverged. It returns err.
func (t *raftTransport) checkDiverged(err error) error {
	if errors.Is(err, ErrDiverged) {
		t.filter.diverge(err)
	}
	return err
}

// ballotOf returns the ballot in a request for a vote, and false for other requests.
func ballotOf(rpc *raft.RPC) (ballot, bool) {
	switch r := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		return ballot{string(r.ID), r.Term, entryID{r.LastLogIndex, r.LastLogTerm}, false}, true
	case *raft.RequestPreVoteRequest:
		return ballot{string(r.ID), r.Term, entryID{r.LastLogIndex, r.LastLogTerm}, true}, true
	}
	return ballot{}, false
}

// refusesVote refuses votes that raft would grant but this gateway must not. After its card was replaced or
// restored from an older image, it may lack entries that it has confirmed. Its vote could then elect a leader
// that never had them.
func (t *raftTransport) refusesVote(rpc *raft.RPC, b ballot) bool {
	yes, term := t.filter.mayVote(b)
	switch {
	case yes:
		return false
	case b.pre:
		rpc.Respond(&raft.RequestPreVoteResponse{RPCHeader: rpcHeader, Term: term}, nil)
	default:
		rpc.Respond(&raft.RequestVoteResponse{RPCHeader: rpcHeader, Term: term}, nil)
	}
	return true
}

// checkEntry returns an error for entries on which raft panics: types that only a
// newer version knows, and configurations that can't be decoded.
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
