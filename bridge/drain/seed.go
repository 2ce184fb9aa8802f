package drain

import (
	"slices"

	"cistern/gossip/metadata"
)

// seeds has the numbers that all replicas of a log share; see Tenure.Seed. The seed changes with each era of
// the quorum (see metadata.BeginGeneration). The seeds of several eras are stored until the drain begins its next tenure.
type seeds struct {
	Seed int64 `msgpack:"seed,omitempty"`
	// Next is the seed from the leader epoch Since on; 0: Seed is valid for all epochs.
	Next  int64 `msgpack:"next,omitempty"`
	Since int32 `msgpack:"since,omitempty"`
	// Between has the eras after that of Seed and before that of Next, oldest first.
	Between []generationSeed `msgpack:"eras,omitempty"`
}

// generationSeed is a seed with the first leader epoch for which it is valid.
type generationSeed struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Seed     int64
	Since    int32
}

// maxGenerationsBetween limits seeds.Between.
const maxGenerationsBetween = 6

// later returns the eras after that of Seed, oldest first.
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

// learn stores the log's seed in a leader epoch. The seed is valid since the beginning of the era, when all
// epochs rose by metadata.EpochGap.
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

// seedOf derives the seed of a flow from the log's seed, the flow's leader epoch and its first offset.
func seedOf(log int64, epoch int32, begin int64) int64 {
	c := Cursor{Seed: log}
	return c.derive(epoch, begin)
}

// LearnSeed adds the log's seed in a leader epoch to a stored record. stored is empty if the log was never
// drained. A record that can't be decoded is returned without a change, and Add reports the error.
func LearnSeed(stored []byte, epoch int32, seed int64) []byte {
	r := newRecord(0)
	if len(stored) > 0 {
		var err error
		if r, err = decodeRecord(stored); err != nil {
			return stored
		}
	}
	r.Seeds.learn(epoch, seed)
	if r.Live.LogEpoch < 0 && r.Live.Fresh { // not random: repeated calls return the same bytes, which are written once
		r.Live.Seed = seedOf(r.Seeds.Seed, 0, 0)
		r.Live.Producer = r.Live.Seed
	}
	return r.encode()
}

// Undrained returns the record of a log that begins at start and was never drained. It keeps the seeds of
// a stored record, and returns nil if there are none.
func Undrained(stored []byte, start int64) []byte {
	old, err := decodeRecord(stored)
	if len(stored) == 0 || err != nil || old.Seeds.Seed == 0 {
		return nil
	}
	r := newRecord(start)
	r.Seeds = old.Seeds
	return r.encode()
}
