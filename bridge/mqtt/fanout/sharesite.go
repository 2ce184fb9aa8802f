package fanout

import (
	"bytes"
	"cmp"
	"context"
	"hash/fnv"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vmihailenco/msgpack/v5"
	"golang.org/x/sync/errgroup"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// Site is the table that gateways use to coordinate shared subscriptions. Every gateway that has or had
// members of a subscription keeps an entry for it. Each partition is served by one of the gateways with
// connected members.
type Site interface {
	// Gateways returns the name of this gateway and the names of all live gateways, including this one.
	Gateways() (self string, alive []string)
	Range(prefix string) iter.Seq2[string, []byte]
	Put(ctx context.Context, key string, value []byte) error // an empty value deletes the key
	Changes(ctx context.Context) iter.Seq[string]
	Timeout(base time.Duration) time.Duration // see table.Table.Timeout
}

const (
	// saveInterval is how often the positions of shared subscriptions are saved. After a crash, another
	// gateway redelivers records from the last saved position.
	saveInterval = 5 * time.Second
	// handoverTimeout is how long to wait for acknowledgments before handing a partition over to another gateway.
	handoverTimeout = 5 * time.Second
	// propagationDelay is an upper bound on the time for an entry to propagate to all gateways.
	propagationDelay = 200 * time.Millisecond
	// maxUnackedPerEntry limits the unacknowledged records in an entry, since Site accepts values only up to 64 KiB.
	maxUnackedPerEntry = 4096
	// maxClientBytes limits the size of each of an entry's client lists, connected and offline.
	maxClientBytes = 8 << 10
)

// shareEntry is an entry in Site. It holds one gateway's members of a shared subscription, and its positions.
type shareEntry struct {
	Clients []string         `msgpack:"c,omitempty"` // connected members; see firstClients
	Offline map[string]int64 `msgpack:"a,omitempty"` // offline members and their session expiry, by Config.Seconds
	Parts   []partEntry      `msgpack:"p,omitempty"`
	Creator creator          `msgpack:"b,omitempty"`

	evicted bool // delete the entry once it is unused, even if other gateways have members
}

// partEntry holds the position of a shared subscription in one partition.
type partEntry struct {
	Stream    string  `msgpack:"s"`
	Partition int32   `msgpack:"p"`
	Handovers uint64  `msgpack:"t,omitempty"` // incremented by each gateway that takes over; 0 if nothing has been read yet
	Next      int64   `msgpack:"n"`           // the first undelivered record
	Unacked   []int64 `msgpack:"o,omitempty"` // unacknowledged records below Next
	Serves    bool    `msgpack:"r,omitempty"` // the gateway serves the partition
}

func (e *shareEntry) find(id metadata.PartitionID) *partEntry {
	for i := range e.Parts {
		if e.Parts[i].Stream == id.Stream && e.Parts[i].Partition == id.Partition {
			return &e.Parts[i]
		}
	}
	return nil
}

// position is like find, but returns the start of a partition that is newer than the entry.
func (e *shareEntry) position(id metadata.PartitionID) *partEntry {
	x := e.find(id)
	if x == nil && len(e.Parts) > 0 {
		return &partEntry{}
	}
	return x
}

// signalShares asks runShares to update all shared subscriptions, starting it if necessary. It never blocks,
// and may be called with any lock held.
func (f *Fanout) signalShares() {
	f.resumeMu.Lock()
	defer f.resumeMu.Unlock()
	f.wakeShares()
	if !f.sharing {
		f.sharing = true
		f.running.Go(f.runShares)
	}
}

// wakeShares asks runShares to update all shared subscriptions, but does not start it.
func (f *Fanout) wakeShares() { chans.Wake(f.sharesDue) }

// runShares keeps the shared subscriptions updated for as long as they have local members.
func (f *Fanout) runShares() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if f.c.Site != nil {
		f.running.Go(func() {
			for range f.c.Site.Changes(ctx) {
				f.wakeShares()
			}
		})
	}
	tick := time.NewTicker(saveInterval)
	defer tick.Stop()
	f.resumeMu.Lock()
	stop := f.stop
	f.resumeMu.Unlock()
	for used := true; used || !f.endSharing(); {
		select {
		case <-f.sharesDue:
		case <-tick.C:
		case <-stop: // the members are about to leave
			stop = nil
		}
		if !f.releasePreviousProcess() && stop != nil {
			continue
		}
		hasMembers, saved := f.updateShares()
		used = hasMembers || (!saved && stop != nil)
	}
}

// maxConcurrentUpdates is the number of shared subscriptions that are updated concurrently. Their entries are committed
// together, so a new subscription does not have to wait for a separate commit for each of the others.
const maxConcurrentUpdates = 256

// updateShares updates all shared subscriptions. It reports whether any of them has local members, and
// whether all entries were saved.
func (f *Fanout) updateShares() (hasMembers, saved bool) {
	f.mu.RLock()
	shares := slices.Collect(maps.Values(f.shares))
	f.mu.RUnlock()
	var anyMembers, anyUnsaved atomic.Bool
	var updates errgroup.Group
	updates.SetLimit(maxConcurrentUpdates)
	for _, s := range shares {
		updates.Go(func() error {
			hasMembers, saved := s.update()
			anyMembers.CompareAndSwap(false, hasMembers)
			anyUnsaved.CompareAndSwap(false, !saved)
			return nil
		})
	}
	_ = updates.Wait()
	return anyMembers.Load(), !anyUnsaved.Load()
}

// Start releases the shared subscriptions that this gateway was serving before a crash, so that other
// gateways can take them over. It retries in the background until stop is closed.
func (f *Fanout) Start(stop <-chan struct{}) {
	if f.c.Site != nil {
		f.resumeMu.Lock()
		f.stop = stop
		f.resumeMu.Unlock()
		f.signalShares()
	}
}

// releasePreviousProcess clears the connected members and served partitions that this gateway's previous process
// left in its entries. It returns false if it must be retried.
func (f *Fanout) releasePreviousProcess() bool {
	if f.c.Site == nil || f.started {
		return true
	}
	self, _ := f.c.Site.Gateways()
	for name, value := range f.ownEntries() {
		e := &shareEntry{}
		old := Share{f: f, name: name}
		if msgpack.Unmarshal(value, e) != nil || (len(e.Clients) == 0 && !e.serves()) {
			continue
		}
		e.stopServing()
		if !old.put(self, e.encode()) {
			return false
		}
	}
	f.started = true
	return true
}

func (e *shareEntry) serves() bool {
	return slices.ContainsFunc(e.Parts, func(p partEntry) bool { return p.Serves })
}

// stopServing updates the entry to show no connected members and no served partitions.
func (e *shareEntry) stopServing() {
	e.Clients = nil
	for i := range e.Parts {
		e.Parts[i].Serves = false
	}
}

func (e *shareEntry) encode() []byte {
	var b bytes.Buffer
	encoder := msgpack.NewEncoder(&b)
	encoder.SetSortMapKeys(true)
	if err := encoder.Encode(e); err != nil {
		panic(err) // encoding an entry cannot fail
	}
	return b.Bytes()
}

// endSharing reports whether runShares may exit, which it may not if another update is pending.
func (f *Fanout) endSharing() bool {
	f.resumeMu.Lock()
	defer f.resumeMu.Unlock()
	f.sharing = len(f.sharesDue) > 0
	return !f.sharing
}

// update starts and stops serving partitions as needed, and writes this gateway's entry. It reports whether
// there are local members, and whether the table is up to date. Only runShares calls it.
func (s *Share) update() (hasMembers, saved bool) {
	clients := s.clients()
	others := s.others()
	s.updateUnrestricted(others)
	s.positionsMu.Lock()
	positions := maps.Clone(s.positions)
	s.positionsMu.Unlock()
	for id, p := range positions {
		if isServed(id, others) { // members were connected elsewhere, so the subscription was not offline before the first local one joined
			s.positionsMu.Lock()
			p.reconnectedAt = 0
			s.positionsMu.Unlock()
		}
		mustServe := len(clients) > 0 && s.isAnnounced() && s.mustServe(id, clients, others)
		if p.reader != nil && !mustServe {
			s.stop(id, p)
		}
		if p.reader == nil && !p.stoppedAt.IsZero() {
			s.release(p, s.isEmpty()) // not len(clients), because a client that has joined since may hold messages
		}
		if p.reader == nil && mustServe && p.stoppedAt.IsZero() {
			s.serve(id, p, others)
		}
	}
	saved = s.save(s.entry(positions, others), others)
	s.resume()
	return len(clients) > 0, saved
}

// clients returns the names of the local members.
func (s *Share) clients() (all []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.clientsLocked()
}

// clientsLocked is like clients, but s.mu must be held.
func (s *Share) clientsLocked() (all []string) {
	for _, m := range s.members {
		all = append(all, m.member)
	}
	slices.Sort(all)
	return all
}

func (s *Share) isEmpty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.members) == 0
}

// others returns the entries of the other gateways, keyed by gateway name. Until save has written an entry,
// the result also includes this gateway's previous entry.
func (s *Share) others() map[string]*shareEntry {
	all := map[string]*shareEntry{}
	if s.f.c.Site == nil {
		return all
	}
	self, alive := s.f.c.Site.Gateways()
	for key, value := range s.f.c.Site.Range(s.name + "\x00") {
		gateway := strings.TrimPrefix(key, s.name+"\x00")
		e := &shareEntry{}
		if (gateway == self && s.saved != nil) || msgpack.Unmarshal(value, e) != nil {
			continue
		}
		if gateway == self || !slices.Contains(alive, gateway) {
			e.stopServing()
		}
		if gateway == self { // save will replace the entry
			s.restore(e)
		}
		all[gateway] = e
	}
	return all
}

// restore resumes from this gateway's previous entry, which was written before a restart or before the last
// member left.
func (s *Share) restore(e *shareEntry) {
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	maps.Copy(s.offline, e.Offline)
	for id, p := range s.positions {
		p.continueFrom(e.position(id))
	}
}

// isAnnounced reports whether the other gateways know that this one has members. Until they do, two gateways
// could start serving the same partition at the same time.
func (s *Share) isAnnounced() bool {
	if s.f.c.Site == nil {
		return true
	}
	if _, alive := s.f.c.Site.Gateways(); len(alive) < 2 {
		return true
	}
	return s.savedEntry != nil && len(s.savedEntry.Clients) > 0 && time.Since(s.announcedAt) >= propagationDelay
}

// mustServe reports whether this gateway should serve a partition. It uses rendezvous hashing, so all
// gateways reach the same result and few partitions move when a gateway joins or leaves. Gateways with
// unrestricted members take precedence.
func (s *Share) mustServe(id metadata.PartitionID, clients []string, others map[string]*shareEntry) bool {
	if s.f.c.Site == nil {
		return true
	}
	rank := func(gateway string) uint64 {
		h := fnv.New64a()
		h.Write([]byte(id.String() + "\x00" + s.name + "\x00" + gateway))
		return h.Sum64()
	}
	self, _ := s.f.c.Site.Gateways()
	preferred := slices.ContainsFunc(clients, isUnrestricted)
	for gateway, e := range others {
		isOtherPreferred := slices.ContainsFunc(e.Clients, isUnrestricted)
		switch {
		case len(e.Clients) == 0, preferred && !isOtherPreferred:
		case isOtherPreferred && !preferred, rank(gateway) > rank(self):
			return false
		}
	}
	return true
}

// isServed reports whether one of the other gateways serves a partition.
func isServed(id metadata.PartitionID, others map[string]*shareEntry) bool {
	for _, e := range others {
		if x := e.find(id); x != nil && x.Serves {
			return true
		}
	}
	return false
}

// serve starts reading a partition, unless another gateway is still reading it.
func (s *Share) serve(id metadata.PartitionID, p *sharePosition, others map[string]*shareEntry) {
	if isServed(id, others) {
		return
	}
	log, err := s.f.c.Logs(id)
	if err != nil { // the next update retries
		return
	}
	next, err := firstOffset(log, s.takeOver(id, p, others))
	if err != nil {
		return
	}
	s.positionsMu.Lock()
	reconnectedAt := p.reconnectedAt
	s.positionsMu.Unlock()
	if reconnectedAt, err = firstOffset(log, reconnectedAt); err != nil {
		return
	}
	r := s.f.Join(s, "", map[metadata.PartitionID]int64{id: next})
	r.memory = unlimitedBudget{}
	if err := r.Restore(packet.Subscription{Filter: s.filter, Options: 2}, []metadata.PartitionID{id}); err != nil {
		s.f.c.Logger.Warn("mqtt: a shared subscription cannot read a partition", "subscription", s.name, "partition", id.String(), "error", err)
		return
	}
	s.positionsMu.Lock()
	p.reader = r
	p.handovers++ // only on success, since every handover is written to the table
	s.positionsMu.Unlock()
	r.restoredAt(func(*partition) int64 { return reconnectedAt })
}

// stop stops reading a partition.
func (s *Share) stop(id metadata.PartitionID, p *sharePosition) {
	next := p.reader.end()[id]
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	p.reader = nil
	p.next = next
	p.stoppedAt = time.Now()
}

// takeOver adopts the position of the gateway that last served a partition, and returns the next offset.
func (s *Share) takeOver(id metadata.PartitionID, p *sharePosition, others map[string]*shareEntry) int64 {
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	for _, e := range others {
		p.continueFrom(e.position(id))
	}
	return p.next
}

// continueFrom adopts the position in an entry if it is newer. positionsMu must be held.
func (p *sharePosition) continueFrom(x *partEntry) {
	if x == nil || x.Handovers < p.handovers {
		return
	}
	startsNoLater := p.next >= 0 && p.next <= x.Next
	if x.Handovers == p.handovers && startsNoLater {
		return
	}
	p.handovers = x.Handovers
	p.next = x.Next
	clear(p.unacked)
	for _, offset := range x.Unacked {
		p.unacked[offset] = stateReturned
	}
}

// release lets another gateway serve a partition once all messages are acknowledged, or after handoverTimeout.
// The other gateway redelivers any unacknowledged messages.
func (s *Share) release(p *sharePosition, empty bool) {
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	for _, state := range p.unacked {
		if state == stateSent && !empty && time.Since(p.stoppedAt) < handoverTimeout {
			return
		}
	}
	for offset := range p.unacked {
		p.unacked[offset] = stateReturned
	}
	p.stoppedAt = time.Time{}
}

// entry builds this gateway's current entry.
func (s *Share) entry(positions map[metadata.PartitionID]*sharePosition, others map[string]*shareEntry) *shareEntry {
	e := &shareEntry{}
	for id, p := range positions {
		x := partEntry{Stream: id.Stream, Partition: id.Partition, Next: p.next, Handovers: p.handovers, Serves: p.reader != nil || !p.stoppedAt.IsZero()}
		if p.reader != nil {
			x.Next = p.reader.Positions()[id]
		}
		s.positionsMu.Lock()
		x.Unacked = slices.Sorted(maps.Keys(p.unacked))
		s.positionsMu.Unlock()
		if len(x.Unacked) > maxUnackedPerEntry/len(positions) { // too many to list, so redeliver everything from the first one on
			x.Next = x.Unacked[0]
			x.Unacked = nil
		}
		e.Parts = append(e.Parts, x)
	}
	slices.SortFunc(e.Parts, func(a, b partEntry) int {
		return metadata.PartitionID{Stream: a.Stream, Partition: a.Partition}.Compare(metadata.PartitionID{Stream: b.Stream, Partition: b.Partition})
	})
	now := s.f.c.Seconds()
	s.change(func() {
		e.Clients = firstClients(s.clientsLocked())
		for _, other := range others {
			for _, client := range other.Clients {
				s.clearOffline(client)
			}
		}
		maps.DeleteFunc(s.offline, func(_ string, until int64) bool { return until < now })
		if s.evicted {
			clear(s.offline)
			e.evicted = true
		}
		e.Creator = s.creator
		e.Offline = map[string]int64{}
		for _, client := range firstClients(slices.SortedFunc(maps.Keys(s.offline), s.compareOffline)) {
			e.Offline[client] = s.offline[client]
		}
	})
	return e
}

// compareOffline orders offline clients: unrestricted ones first, then by latest session expiry.
func (s *Share) compareOffline(a, b string) int {
	if isUnrestricted(a) != isUnrestricted(b) {
		return cmp.Compare(a, b)
	}
	return cmp.Or(cmp.Compare(s.offline[b], s.offline[a]), cmp.Compare(a, b))
}

// firstClients returns as many clients as fit in an entry. The list need not be complete, since one client is
// enough to keep the subscription alive.
func firstClients(all []string) []string {
	size := 0
	for i, client := range all {
		size += len(client) + 10 // overhead for the length and the session expiry
		if size > maxClientBytes {
			return all[:i]
		}
	}
	return all
}

// isUnused reports whether the entry has no members, connected or offline, and serves no partition.
func (e *shareEntry) isUnused() bool {
	return len(e.Clients) == 0 && len(e.Offline) == 0 && !e.serves()
}

// save writes the entry to the table if it has changed, and returns false if the write fails. It removes a
// subscription that no longer belongs to any session.
func (s *Share) save(e *shareEntry, others map[string]*shareEntry) (saved bool) {
	if s.f.c.Site != nil {
		value := e.encode()
		self, _ := s.f.c.Site.Gateways()
		unusedEverywhere := e.isUnused()
		for _, other := range others {
			unusedEverywhere = unusedEverywhere && other.isUnused()
		}
		if unusedEverywhere {
			for gateway := range others {
				s.put(gateway, nil)
			}
		}
		if unusedEverywhere || (e.evicted && e.isUnused()) {
			value = nil
		}
		if s.isDue(e, value) {
			if !s.put(self, value) {
				return false
			}
			if len(e.Clients) > 0 && (s.savedEntry == nil || len(s.savedEntry.Clients) == 0) {
				s.announcedAt = time.Now()
				time.AfterFunc(propagationDelay, s.f.wakeShares)
			}
			s.saved = append([]byte{}, value...)
			s.savedAt = time.Now()
			s.savedEntry = e
		}
	}
	if e.isUnused() { // its positions are safe in the table
		s.f.mu.Lock()
		defer s.f.mu.Unlock()
		s.change(func() {
			if len(s.members)+len(s.offline) == 0 {
				delete(s.f.shares, s.name)
			}
		})
	}
	return true
}

// isDue reports whether an entry must be saved now. If only the positions have changed, it is saved at most
// once per saveInterval.
func (s *Share) isDue(e *shareEntry, value []byte) bool {
	if s.saved == nil {
		return true
	}
	if bytes.Equal(value, s.saved) {
		return false
	}
	if time.Since(s.savedAt) >= saveInterval {
		return true
	}
	old := s.savedEntry
	membersChanged := !slices.Equal(e.Clients, old.Clients) || !maps.Equal(e.Offline, old.Offline)
	sameAssignment := func(a, b partEntry) bool { return a.Serves == b.Serves && a.Handovers == b.Handovers }
	return membersChanged || !slices.EqualFunc(e.Parts, old.Parts, sameAssignment)
}

func (s *Share) put(gateway string, value []byte) bool {
	ctx, cancel := context.WithTimeout(context.Background(), s.f.c.Site.Timeout(saveInterval))
	defer cancel()
	err := s.f.c.Site.Put(ctx, s.name+"\x00"+gateway, value)
	if err != nil {
		s.f.c.Logger.Warn("mqtt: cannot save the position of a shared subscription", "subscription", s.name, "error", err)
	}
	return err == nil
}
