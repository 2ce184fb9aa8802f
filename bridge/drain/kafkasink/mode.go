package kafkasink

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/gossip/incident"
)

// Mode is the protection against duplicate records at the centre.
type Mode uint8

const (
	ModeAuto        Mode = iota // ModeSequence if the brokers support its requests, else ModeAtLeastOnce
	ModeSequence                // the broker's idempotence check
	ModeAtLeastOnce             // none: readers can drop duplicates by their id
)

var modeNames = [...]string{"auto", "sequence", "at_least_once"}

// String returns the mode's name in a configuration.
func (m Mode) String() string {
	if int(m) < len(modeNames) {
		return modeNames[m]
	}
	return "unknown"
}

// ParseMode returns the mode of that name. An empty name is ModeAuto.
func ParseMode(name string) (Mode, error) {
	if i := slices.Index(modeNames[:], name); i >= 0 {
		return Mode(i), nil
	}
	if name == "" {
		return ModeAuto, nil
	}
	return ModeAuto, fmt.Errorf("uplink mode %q: want one of %s", name, strings.Join(modeNames[:], ", "))
}

// produceZstd is the first version of Produce with zstd.
const produceZstd = 7

// choice is the mode for a cluster.
type choice struct {
	mode    Mode
	reason  string
	tooOld  string // see drain.Uplink.TooOld
	cluster string // its id
}

// selectMode returns the mode for brokers with these requests. configured is the mode in the configuration.
func selectMode(configured Mode, versions map[kmsg.Key]int16) choice {
	var lacks []string
	for _, key := range []kmsg.Key{kmsg.InitProducerID, kmsg.ListOffsets, kmsg.Fetch} {
		if _, ok := versions[key]; !ok {
			lacks = append(lacks, key.Name())
		}
	}
	// DescribeProducers marks Kafka 2.8, which also brought the ids that tell a topic from an earlier one of its name.
	_, isRecent := versions[kmsg.DescribeProducers]
	c := choice{mode: configured, reason: "set in the configuration"}
	switch {
	case configured == ModeAtLeastOnce:
		return c
	case len(lacks) > 0:
		c.tooOld = fmt.Sprintf("the brokers lack %s, which exactly once needs: records may arrive twice", strings.Join(lacks, ", "))
	case !isRecent:
		c.tooOld = "the brokers lack DescribeProducers, as before Kafka 2.8: sequence numbers stop most repeated records, but exactly once is not assured"
	}
	switch {
	case configured == ModeSequence:
	case len(lacks) > 0:
		c.mode, c.reason = ModeAtLeastOnce, c.tooOld+", each with the same cistern.id"
		return c
	default:
		c.mode, c.reason = ModeSequence, "the brokers support idempotent producers"
	}
	if c.tooOld != "" {
		c.reason += "; " + c.tooOld
	}
	return c
}

// noProducerEpoch is Cursor.ProducerEpoch in at_least_once mode, whose batches have no producer.
const noProducerEpoch int16 = -1

// modeOf returns the mode that last moved a cursor, ModeAuto for a new one.
func modeOf(c *drain.Cursor) Mode {
	switch {
	case !c.IsOpened():
		return ModeAuto
	case c.ProducerEpoch < 0:
		return ModeAtLeastOnce
	}
	return ModeSequence
}

// changeMode prepares a cursor that the other mode has moved. After sequence mode it looks up batches in doubt.
// Then it replaces the cursor by a new one at the same position.
func (p centrePartition) changeMode(ctx context.Context, c *drain.Cursor, mode Mode) error {
	was := modeOf(c)
	if was == ModeAuto || was == mode {
		return nil
	}
	if was == ModeSequence && sameTopic(c.Target, p.to) {
		err := p.lookUpOnChange(ctx, c)
		if err != nil && ctx.Err() != nil {
			return err
		}
		if err != nil {
			p.sink.cfg.Logger.Warn("can't look up at the centre which records arrived in the last mode", incident.Duplicates.Attr(), "target", p.to.String(), "was", was.String(), "error", err)
		}
	}
	p.sink.cfg.Logger.Info("the uplink's mode has changed", "target", p.to.String(), "from", was.String(), "to", mode.String(), "position", c.Position)
	next := drain.NewCursor(c.Position)
	next.LogEpoch, next.Skip = c.LogEpoch, c.Skip
	*c = next
	return nil
}

// beginAtLeastOnce prepares a cursor for at_least_once mode.
func (p centrePartition) beginAtLeastOnce(c *drain.Cursor) {
	if c.ProducerEpoch != noProducerEpoch || !sameTopic(c.Target, p.to) {
		c.Begin(p.sink.cfg.Now(), p.to, 0)
		c.ProducerEpoch = noProducerEpoch
	}
}
