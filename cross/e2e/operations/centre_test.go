package operations

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"syscall"

	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/guarantees"
	"cistern/cross/internal/rig"
)

// upstreamPartitions is the number of partitions of the Kafka topic. It is higher than that of
// the stream, to find records in a wrong partition.
const upstreamPartitions = 5

func (w *walk) newUpstream() *rig.Upstream {
	c := rig.NewUpstream(w.programs.Upstream, w.upstreamData(), w.uplink.Address())
	c.Cluster, c.Partitions = fmt.Sprint("centre-", w.upstreams), upstreamPartitions
	return c
}

func (w *walk) upstreamData() string { return filepath.Join(w.dir, fmt.Sprint("centre", w.upstreams)) }

func (w *walk) connect() {
	w.connected = true
	w.uplink.Restore(w.upstream.Address())
}

// whileUpstreamIsOff calls do while the centre is shut down.
func (w *walk) whileUpstreamIsOff(do func() error) error {
	if err := w.upstream.Process().Stop(syscall.SIGTERM); err != nil {
		return err
	}
	if err := do(); err != nil {
		return err
	}
	if err := w.upstream.Start(); err != nil {
		return err
	}
	if w.connected {
		w.connect()
	}
	return nil
}

func backUp(_ context.Context, w *walk, _ []string) error {
	w.backup = filepath.Join(w.dir, "backup")
	return w.whileUpstreamIsOff(func() error {
		if err := os.RemoveAll(w.backup); err != nil {
			return err
		}
		return copyDir(w.upstreamData(), w.backup)
	})
}

func restoreUpstream(ctx context.Context, w *walk, _ []string) error {
	return w.trackDestroyed(ctx, guarantees.UpstreamLostRecords, func() error {
		return w.whileUpstreamIsOff(func() error {
			if err := os.RemoveAll(w.upstreamData()); err != nil {
				return err
			}
			return copyDir(w.backup, w.upstreamData())
		})
	})
}

// replaceUpstream replaces the centre by an empty one. The records of the old one are not lost.
func replaceUpstream(ctx context.Context, w *walk, _ []string) error {
	w.uplink.Cut()
	if err := w.upstream.Process().Stop(syscall.SIGTERM); err != nil { // finishes requests in progress
		return err
	}
	if err := w.upstream.Start(); err != nil {
		return err
	}
	stored, err := w.atUpstream(ctx)
	if err != nil {
		return err
	}
	maps.Copy(w.atOldUpstreams, stored)
	maps.Copy(w.atOldUpstreams, w.seenAtUpstream) // gateways do not send records again that the old centre had once
	clear(w.seenAtUpstream)
	w.backup = ""
	w.upstreams++
	w.ledger.EachConfirmed(func(topic string, _ int64) { w.firstAtNewUpstream[topic] = 0 })
	for topic := range w.firstAtNewUpstream {
		w.firstAtNewUpstream[topic] = w.ledger.Next(topic)
	}
	return w.whileUpstreamIsOff(func() error {
		w.upstream = w.newUpstream()
		return nil
	})
}

func deleteTopic(ctx context.Context, w *walk, _ []string) error {
	defer w.uplink.Hold()() // or the topic gets records that seenAtUpstream never has
	return w.trackDestroyed(ctx, guarantees.UpstreamLostRecords, func() error {
		maps.Copy(w.deleted, w.seenAtUpstream)
		return fakekafka.NewReader(w.upstream.Address()).Delete(ctx, stream)
	})
}
