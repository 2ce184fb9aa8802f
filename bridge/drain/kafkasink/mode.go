package kafkasink

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/kafka"
)

// Mode selects how the sink prevents duplicate records upstream.
type Mode uint8

const (
	ModeAuto        Mode = iota // ModeSequence if the brokers support the requests it needs, otherwise ModeAtLeastOnce
	ModeSequence                // rely on the broker's idempotence check
	ModeAtLeastOnce             // no protection; consumers can drop duplicates by ID
)

var modeNames = [...]string{"auto", "sequence", "at_least_once"}

// String returns the name of the mode as it appears in the config.
func (m Mode) String() string {
	if int(m) < len(modeNames) {
		return modeNames[m]
	}
	return "unknown"
}

// ParseMode returns the mode with the given name, or an error if there is none. The empty string means
// ModeAuto.
func ParseMode(name string) (Mode, error) {
	if i := slices.Index(modeNames[:], name); i >= 0 {
		return Mode(i), nil
	}
	if name == "" {
		return ModeAuto, nil
	}
	return ModeAuto, fmt.Errorf("uplink mode %q: want one of %s", name, strings.Join(modeNames[:], ", "))
}

// produceZstd is the first Produce version that supports zstd.
const produceZstd = 7

// choice is the mode that was selected for a cluster.
type choice struct {
	mode            Mode
	reason          string
	tooOld          string  // see drain.Uplink.TooOld
	cluster         string  // cluster ID
	replaced        *choice // the choice before tryOtherMode, or nil if this one is based on the brokers' API versions
	triedWithoutIDs bool    // the brokers have also rejected a batch without a producer ID
}

// selectMode selects the mode for brokers that support the given API versions. configured is the mode set in
// the config.
func selectMode(configured Mode, versions map[kmsg.Key]int16) choice {
	var lacks []string
	for _, key := range []kmsg.Key{kmsg.InitProducerID, kmsg.ListOffsets, kmsg.Fetch} {
		if _, ok := versions[key]; !ok {
			lacks = append(lacks, key.Name())
		}
	}
	// DescribeProducers indicates Kafka 2.8, which also introduced the IDs that distinguish a topic from an
	// earlier one with the same name.
	_, isRecent := versions[kmsg.DescribeProducers]
	c := choice{mode: configured, reason: "set in the configuration"}
	switch {
	case configured == ModeAtLeastOnce:
		return c
	case len(lacks) > 0:
		c.tooOld = fmt.Sprintf("the brokers lack %s, which exactly-once delivery needs: records may arrive twice", strings.Join(lacks, ", "))
	case !isRecent:
		c.tooOld = "the brokers lack DescribeProducers, as Event Hubs and Kafka before 2.8 do: sequence numbers stop most duplicates, and others are reported"
	}
	switch {
	case configured == ModeSequence:
	case len(lacks) > 0:
		c.mode = ModeAtLeastOnce
		c.reason = c.tooOld + ", each with the same cistern.id"
		return c
	default:
		c.mode = ModeSequence
		c.reason = "the brokers support idempotent producers"
	}
	if c.tooOld != "" {
		c.reason += "; " + c.tooOld
	}
	return c
}

// rejectsProducerIDs reports whether err may mean that a broker rejects all batches with a producer ID, even
// though it offers InitProducerID.
func rejectsProducerIDs(err error) bool {
	return errors.Is(err, kerr.UnsupportedForMessageFormat) || errors.Is(err, kerr.UnsupportedVersion)
}

// ruledOutProducerIDs reports whether producer IDs are known not to be the reason for a rejected batch.
func (s *Sink) ruledOutProducerIDs() bool {
	return s.acceptsProducerIDs.Load() || s.uplink.chosen.Load().triedWithoutIDs
}

// tryOtherMode is called when an uncompressed batch was rejected with an error that matches
// rejectsProducerIDs. In ModeAuto the sink then tries at_least_once, unless the cluster has already stored a
// batch with a producer ID. The result reports whether the batch should be resent immediately.
//
// If a batch without a producer ID is rejected too, the sink returns to sequence mode and stays there. If it kept
// alternating, it would stay in whichever mode it happened to try when the brokers recovered.
func (s *Sink) tryOtherMode(used Mode, cause error) bool {
	if s.cfg.Mode != ModeAuto || s.ruledOutProducerIDs() {
		return false
	}
	before := s.uplink.chosen.Load()
	switch {
	case used == ModeSequence && before.mode == ModeSequence:
		lacks := fmt.Sprintf("the brokers reject batches with a producer id (%s), which exactly-once delivery needs: records may arrive twice", kafka.Code(cause))
		s.uplink.choose(&choice{mode: ModeAtLeastOnce, reason: lacks + ", each with the same cistern.id", tooOld: lacks, cluster: before.cluster, replaced: before})
		s.cfg.Logger.Warn("trying at_least_once mode", "reason", lacks)
	case used == ModeAtLeastOnce && before.replaced != nil:
		original := *before.replaced
		original.triedWithoutIDs = true
		s.uplink.choose(&original)
	}
	return used == ModeSequence
}
