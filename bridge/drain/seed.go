package drain

import (
	"cmp"
	"math"
	"slices"

	"cistern/bridge/drain/rebatch"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// seeds holds the random numbers that distinguish a log's records from those of any copy of its disk. A new seed
// applies from each cluster generation of a site (see metadata.BeginGeneration), and from each producer session of a
// standalone gateway.
type seeds struct {
	// Log is the first seed. It names the log in record IDs.
	Log int64 `msgpack:"log,omitempty"`
	// AreShared is true if all replicas can compute the seeds (see [ProducerSession.Seed]), and therefore derive
	// their producer IDs from them.
	AreShared bool `msgpack:"shared,omitempty"`
	// All is sorted by epoch, and never modified in place. The first one also applies to all earlier epochs. That
	// keeps IDs unique, because disks that share a seed share all earlier records.
	All []generationSeed `msgpack:"all,omitempty"`
}

// generationSeed is a seed and the first leader epoch to which it applies.
type generationSeed struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Seed     int64    `msgpack:"seed"`
	Since    int32    `msgpack:"since"`
}

const (
	// maxSeeds limits seeds.All. Records whose seed is dropped get new IDs.
	maxSeeds = 64
	// expiredSeeds is the number of seeds that are kept although their records have expired here. Another replica
	// may still have those.
	expiredSeeds = 8
)

// at returns the seed of a leader epoch, or 0 if there are no seeds.
func (s *seeds) at(epoch int32) int64 {
	for i, generation := range slices.Backward(s.All) {
		if epoch >= generation.Since || i == 0 {
			return generation.Seed
		}
	}
	return 0
}

// add makes seed apply from a leader epoch onward.
func (s *seeds) add(since int32, seed int64) {
	earlier := slices.DeleteFunc(slices.Clone(s.All), func(generation generationSeed) bool { return generation.Since >= since })
	s.All = append(earlier[max(0, len(earlier)+1-maxSeeds):], generationSeed{Seed: seed, Since: since})
	s.Log = cmp.Or(s.Log, seed)
}

// learn records the shared seed of a leader epoch, unless it is 0. The seed applies from the start of that epoch's
// generation, when all epochs were raised by metadata.EpochGap.
func (s *seeds) learn(epoch int32, seed int64) {
	if seed != 0 && seed != s.at(epoch) {
		s.add(epoch-epoch%metadata.EpochGap, seed)
		s.AreShared = true
	}
}

// dropExpired drops the oldest seeds if log no longer has their records.
func (s *seeds) dropExpired(log Log) {
	for len(s.All) > expiredSeeds+1 {
		if _, end := log.EndOffsetForEpoch(s.All[expiredSeeds+1].Since - 1); end > log.StartOffset() {
			return
		}
		s.All = s.All[1:]
	}
}

// beginSeeds updates the seeds for a new producer session.
func (c *checkpoint) beginSeeds(t ProducerSession, log Log) {
	if t.Standalone && log.EndOffset() == 0 {
		c.Seeds = seeds{} // gateways that are cloned from an empty image have nothing in common
	}
	c.Seeds.learn(t.Epoch, t.Seed)
	if t.Standalone || !c.Seeds.AreShared {
		// This also covers any epochs whose own seeds were lost in a crash.
		c.Seeds.add(min(t.Epoch-1, c.Live.LogEpoch)+1, NewCursor(0).Seed)
	}
	c.Seeds.dropExpired(log)
}

// idPrefix is the partition's [rebatch.IDs].
func (p *partition) idPrefix(epoch int32) string {
	return record.LogName(p.id, p.seeds.Log) + "/" + record.BranchName(epoch, p.seeds.at(epoch))
}

// branchOf returns the [DeadLetter.Branch] of the record at an offset.
func (p *partition) branchOf(offset int64) string {
	if metadata.IsRetry(p.id.Stream) { // it has no seeds, but its name is never reused
		return p.id.String()
	}
	return p.idPrefix(EpochAt(p.log, offset))
}

// EpochAt returns the leader epoch of the record at an offset, without reading it.
func EpochAt(log Log, offset int64) int32 {
	epoch, _ := log.EndOffsetForEpoch(math.MaxInt32)
	for epoch > 0 {
		earlier, end := log.EndOffsetForEpoch(epoch - 1)
		if earlier < 0 || end <= offset {
			break
		}
		epoch = earlier
	}
	return epoch
}

// idsFor returns the IDs to add for an upstream, or nil.
func (p *partition) idsFor(t *Traits) rebatch.IDs {
	hasIDs := p.d.cfg.IsReplay || metadata.IsRetry(p.id.Stream) // those of the log that the records came from
	wanted := p.d.cfg.AddsIDs || t.Unnumbered
	if hasIDs || !wanted || t.Untimed {
		return nil
	}
	return p.idPrefix
}

// IDs returns the IDs of a partition's records, or nil if they are sent without. It fails only if this drainer does
// not have the partition.
func (d *Drainer) IDs(p metadata.PartitionID) (rebatch.IDs, error) {
	part, err := d.find(p)
	if err != nil {
		return nil, err
	}
	part.mu.Lock()
	defer part.mu.Unlock()
	if all := part.ledger.Destinations; len(all) > 0 && all[len(all)-1].WithoutIDs {
		return nil, nil
	}
	return part.idPrefix, nil
}

// deriveSeed derives the seed of a flow from the log's seed, the flow's leader epoch and its first offset.
func deriveSeed(log int64, epoch int32, begin int64) int64 {
	c := Cursor{Seed: log}
	return c.derive(epoch, begin)
}

// LearnSeed returns the encoded checkpoint stored with the log's seed for a leader epoch added to it. stored
// is empty if the log has never been drained. A checkpoint that can't be decoded is returned unchanged,
// leaving [Drainer.Add] to report the error.
func LearnSeed(stored []byte, epoch int32, seed int64) []byte {
	r := newCheckpoint(0)
	if len(stored) > 0 {
		var err error
		if r, err = decodeCheckpoint(stored); err != nil {
			return stored
		}
	}
	r.Seeds.learn(epoch, seed)
	if r.Live.LogEpoch < 0 && r.Live.Fresh { // deterministic, so repeated calls return the same bytes and cause only one write
		r.Live.Seed = deriveSeed(r.Seeds.Log, 0, 0)
		r.Live.Producer = r.Live.Seed
	}
	return r.encode()
}

// ResetCheckpoint returns the encoded checkpoint of a log that starts at offset start and has never been drained.
// It carries over the seeds from stored, and returns nil if there are none.
func ResetCheckpoint(stored []byte, start int64) []byte {
	old, err := decodeCheckpoint(stored)
	if len(stored) == 0 || err != nil || !old.Seeds.AreShared {
		return nil
	}
	r := newCheckpoint(start)
	r.Seeds = old.Seeds
	return r.encode()
}
