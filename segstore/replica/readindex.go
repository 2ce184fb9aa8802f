package replica

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// This file finds out how far a partition has come, without trusting this gateway's metadata. After a lapse, that can
// say for a while that the gateway leads or is in sync, although the site has gone on without it.

const (
	endsTimeout    = 2 * time.Second // for one request; it leaves time to connect over the slowest supported link
	maxEndsPerRead = 1024            // partitions per request
)

// ReadIndex says where the records are that were acknowledged before a call of [Manager.ReadIndex].
type ReadIndex struct {
	End     metadata.LogEnd // they all precede it, but so may some that are not committed
	IsLocal bool            // the local replica has them on disk, although it may not know yet that they are committed
}

// ReadIndex asks the other replicas of a partition for the ends of their logs, like its namesake in Raft (thesis,
// section 6.4). It writes nothing, and needs no leader if the local replica has all records.
//
// It keeps asking until enough replicas have responded. If ctx is canceled first, it returns an error that wraps
// [ErrUnreachable]. onResponse is called for each response, unless it is nil.
func (m *Manager) ReadIndex(ctx context.Context, id metadata.PartitionID, onResponse func(metadata.NodeID, *ReadResult)) (index ReadIndex, err error) {
	responses := map[metadata.NodeID]ReadResult{}
	isAsked := map[metadata.NodeID]bool{}
	arrivals := make(chan endResponse, metadata.MaxMembers)
	backoff := retry.Backoff{Min: 20 * time.Millisecond, Max: MaxGap}
	again := time.NewTimer(0)
	defer again.Stop()
	for !m.locateAcked(id, responses, &index) {
		select {
		case <-again.C:
			for _, n := range m.othersToAsk(id) {
				isAsked[n] = isAsked[n] || m.askForEnd(n, endQuery{id, arrivals})
			}
			again.Reset(backoff.Next())
		case r := <-arrivals:
			delete(isAsked, r.from)
			if r.Err != nil {
				continue
			}
			responses[r.from] = r.ReadResult
			if onResponse != nil {
				onResponse(r.from, &r.ReadResult)
			}
		case <-ctx.Done():
			return index, fmt.Errorf("%s: %w from enough of its replicas", id, ErrUnreachable)
		}
	}
	return index, nil
}

func (m *Manager) othersToAsk(id metadata.PartitionID) []metadata.NodeID {
	self, _ := m.Self()
	state := m.Image().Partition(id)
	if state == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(state.Replicas), func(n metadata.NodeID) bool { return n == self })
}

// locateAcked reports whether the responses show where a partition's acknowledged records are. If so, it sets
// index.End and index.IsLocal.
func (m *Manager) locateAcked(id metadata.PartitionID, responses map[metadata.NodeID]ReadResult, index *ReadIndex) bool {
	self, _ := m.Self()
	image := m.Image()
	state := image.Partition(id)
	if state == nil {
		return false
	}
	own, hasOwn := m.ownEnd(id)
	isMissing := func(n metadata.NodeID) bool {
		_, hasResponded := responses[n]
		return !hasResponded && (n != self || !hasOwn)
	}

	// Each acknowledged record is on min_insync replicas, so fewer than that can't hide one. Nor can the site have
	// gone on without all of its ISR.
	missing := 0
	for _, n := range state.Replicas {
		if isMissing(n) {
			missing++
		}
	}
	hasQuorum := missing < m.cfg.MinInsync(image.Streams[id.Stream].Config, state.Settled())
	hasISR := len(state.ISR) > 0 && !slices.ContainsFunc(state.ISR, isMissing)
	if !hasQuorum && !hasISR {
		return false
	}

	leader, hasLeader := responses[state.Leader]
	isLocal := hasOwn
	for _, r := range responses {
		isLocal = isLocal && !r.End.IsAhead(own) && r.HighWatermark <= own.Offset
		hasLeader = hasLeader && r.End.Epoch <= state.LeaderEpoch // or else it has been deposed
	}
	switch {
	case isLocal:
		index.End = own
		index.IsLocal = true
	case hasLeader:
		index.End = leader.End
	}
	return isLocal || hasLeader
}

// ownEnd returns the end of the local replica's log. A leader counts the records that it is still flushing, since its
// followers may be faster, and none of those is acknowledged yet.
func (m *Manager) ownEnd(id metadata.PartitionID) (end metadata.LogEnd, ok bool) {
	log, _ := m.Readable(id)
	if log == nil {
		return end, false
	}
	end.Offset = log.EndOffset()
	if _, role := m.RoleOf(id); role == RoleLeader {
		end.Offset = log.UnsyncedOffset()
	}
	end.Epoch = epochBefore(log, end.Offset)
	return end, true
}

// endQueries holds the questions for other gateways. Each gateway is sent one request at a time, for all that have
// piled up, so thousands of callers cost a few round trips.
type endQueries struct {
	mu      sync.Mutex
	waiting map[metadata.NodeID][]endQuery // has an entry for as long as runEndQueries runs for that gateway
}

type endQuery struct {
	partition metadata.PartitionID
	respond   chan<- endResponse // has room for the response
}

type endResponse struct {
	from metadata.NodeID
	ReadResult
}

// askForEnd queues a query for gateway n. It returns false if this gateway is not running.
func (m *Manager) askForEnd(n metadata.NodeID, query endQuery) bool {
	q := &m.endQueries
	q.mu.Lock()
	defer q.mu.Unlock()
	if _, isRunning := q.waiting[n]; !isRunning && !m.Go(func(ctx context.Context) { m.runEndQueries(ctx, n) }) {
		return false
	}
	q.waiting[n] = append(q.waiting[n], query)
	return true
}

func (m *Manager) runEndQueries(ctx context.Context, n metadata.NodeID) {
	q := &m.endQueries
	for {
		q.mu.Lock()
		queries := q.waiting[n]
		q.waiting[n] = nil
		if len(queries) == 0 {
			delete(q.waiting, n)
		}
		q.mu.Unlock()
		if len(queries) == 0 {
			return
		}
		for some := range slices.Chunk(queries, maxEndsPerRead) {
			m.readEnds(ctx, n, some)
		}
	}
}

// readEnds responds to queries with the help of one request.
func (m *Manager) readEnds(ctx context.Context, n metadata.NodeID, queries []endQuery) {
	request := &ReadRequest{Session: NoFetchSession}
	results := map[metadata.PartitionID]ReadResult{}
	for _, q := range queries {
		if _, isListed := results[q.partition]; !isListed {
			results[q.partition] = ReadResult{Err: ErrUnreachable}
			request.Partitions = append(request.Partitions, ReadPartition{Partition: q.partition, HighWatermark: -1})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, endsTimeout)
	defer cancel()
	if resp, err := m.cfg.Peers.Read(ctx, m.Image().Members[n], request); err == nil {
		for _, r := range resp.Partitions {
			results[r.Partition] = r
		}
	}
	for _, q := range queries {
		q.respond <- endResponse{n, results[q.partition]}
	}
}
