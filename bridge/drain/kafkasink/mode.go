package kafkasink

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
)

// Mode is the protection against duplicate records at the centre.
type Mode uint8

const (
	ModeAuto        Mode = iota // ModeSequence if the brokers support its requests, else ModeAtLeastOnce
	ModeSequence                // the broker's idempotence check
	ModeTransaction             // the position is committed together with the records
	ModeAtLeastOnce             // none: readers can drop duplicates by their id
)

var modeNames = [...]string{"auto", "sequence", "transaction", "at_least_once"}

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

// selectMode returns the mode for the cluster, and the reason.
func (s *Sink) selectMode(ctx context.Context) (mode Mode, reason string, err error) {
	if s.cfg.Mode != ModeAuto {
		return s.cfg.Mode, "set in the configuration", nil
	}
	versions, err := s.client.Versions(ctx)
	if err != nil {
		return ModeAuto, "", err
	}
	mode, reason = modeFor(versions)
	return mode, reason, nil
}

// modeFor returns the mode for brokers with these requests, and the reason.
func modeFor(versions map[kmsg.Key]int16) (mode Mode, reason string) {
	var lacks []string
	for _, key := range []kmsg.Key{kmsg.InitProducerID, kmsg.ListOffsets, kmsg.Fetch} {
		if _, ok := versions[key]; !ok {
			lacks = append(lacks, key.Name())
		}
	}
	if len(lacks) > 0 {
		return ModeAtLeastOnce, fmt.Sprintf("the brokers lack %s, which exactly once needs: records may arrive twice, each with the same cistern.id", strings.Join(lacks, ", "))
	}
	return ModeSequence, "the brokers support idempotent producers"
}

// Cursor.Epoch values of the modes without a producer epoch of their own. In sequence mode, Cursor.Epoch is
// the producer epoch of the records.
const (
	epochAtLeastOnce  int16 = -1
	epochTransactions int16 = -2
)

// modeOf returns the mode that last moved a cursor, ModeAuto for a new one.
func modeOf(c *drain.Cursor) Mode {
	switch {
	case !c.IsOpened():
		return ModeAuto
	case c.Epoch == epochAtLeastOnce:
		return ModeAtLeastOnce
	case c.Epoch == epochTransactions:
		return ModeTransaction
	}
	return ModeSequence
}

// changeMode prepares a cursor that another mode has moved. It looks up batches in doubt as that mode does.
// Then it replaces the cursor by a new one at the same position.
func (p centrePartition) changeMode(ctx context.Context, c *drain.Cursor, mode Mode) error {
	was := modeOf(c)
	if was == ModeAuto || was == mode {
		return nil
	}
	if was != ModeAtLeastOnce && sameTopic(c.Target, p.to) {
		var err error
		if was == ModeTransaction {
			_, err = p.takeOver(ctx, c)
		} else {
			err = p.lookUpOnChange(ctx, c)
		}
		if err != nil && mode != ModeAtLeastOnce && c.InDoubt {
			return fmt.Errorf("mode %q left batches in doubt, which must be looked up before mode %q can begin: %w", was, mode, p.sink.advise(err, requestInfo{topic: p.to.Topic, mode: was}))
		}
		if err != nil && ctx.Err() != nil {
			return err
		}
		if err != nil {
			p.sink.cfg.Logger.Warn("can't look up at the centre which records arrived in the last mode", "target", p.to.String(), "was", was.String(), "error", err)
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
	if c.Epoch != epochAtLeastOnce || !sameTopic(c.Target, p.to) {
		c.Begin(p.sink.cfg.Now(), p.to, 0)
		c.Epoch = epochAtLeastOnce
	}
}
