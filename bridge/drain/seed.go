package drain

import (
	"slices"

	"cistern/gossip/metadata"
)

// seeds holds the seeds that all replicas of a log share (see [ProducerSession.Seed]). The seed changes with each
// cluster generation (see metadata.BeginGeneration), so the seeds of several generations are kept until the
// drain starts its next producer session.
type seeds struct {
	Seed int64 `msgpack:"seed,omitempty"`
	// Next is the seed from leader epoch Since onward. If it is 0, Seed applies to all epochs.
	Next  int64 `msgpack:"next,omitempty"`
	Since int32 `msgpack:"since,omitempty"`
	// Between holds the generations between that of Seed and that of Next, oldest first.
	Between []generationSeed `msgpack:"between,omitempty"`
}

// generationSeed is a seed and the first leader epoch to which it applies.
type generationSeed struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Seed     int64    `msgpack:"seed"`
	Since    int32    `msgpack:"since"`
}

// maxGenerationsBetween limits seeds.Between.
const maxGenerationsBetween = 6

// later returns the generations after that of Seed, oldest first.
func (s *seeds) later() []generationSeed {
	if s.Next == 0 {
		return nil
	}
	return append(slices.Clone(s.Between), generationSeed{Seed: s.Next, Since: s.Since})
}

// at returns the seed of a leader epoch.
func (s *seeds) at(epoch int32) int64 {
	for _, generation := range slices.Backward(s.later()) {
		if epoch >= generation.Since {
			return generation.Seed
		}
	}
	return s.Seed
}

// learn records the log's seed for a leader epoch. The seed applies from the start of that epoch's
// generation, when all epochs were raised by metadata.EpochGap.
func (s *seeds) learn(epoch int32, seed int64) {
	switch {
	case seed == 0:
	case s.Seed == 0:
		s.Seed = seed
	case seed != s.at(epoch):
		since := epoch - epoch%metadata.EpochGap
		earlier := slices.DeleteFunc(s.later(), func(generation generationSeed) bool { return generation.Since >= since })
		s.Between, s.Next, s.Since = earlier[:min(len(earlier), maxGenerationsBetween)], seed, since
	}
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
		r.Live.Seed = deriveSeed(r.Seeds.Seed, 0, 0)
		r.Live.Producer = r.Live.Seed
	}
	return r.encode()
}

// ResetCheckpoint returns the encoded checkpoint of a log that starts at offset start and has never been drained.
// It carries over the seeds from stored, and returns nil if there are none.
func ResetCheckpoint(stored []byte, start int64) []byte {
	old, err := decodeCheckpoint(stored)
	if len(stored) == 0 || err != nil || old.Seeds.Seed == 0 {
		return nil
	}
	r := newCheckpoint(start)
	r.Seeds = old.Seeds
	return r.encode()
}
