//go:build e2e

package operations

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"syscall"

	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/guarantees"
	"cistern/cross/internal/rig"
)

const (
	// upstreamPartitions is the cluster's default partition count, which no topic of the gateways may get.
	upstreamPartitions = 5
	// streamPartitions is the count in gatewayTOML. A gateway with a new disk would not start in a larger topic.
	streamPartitions = 2
)

func (w *walk) newUpstream() *rig.Upstream {
	c := rig.NewUpstream(w.programs.Upstream, w.upstreamData(), w.uplink.Address())
	c.Cluster, c.Partitions = fmt.Sprint("upstream-", w.upstreams), upstreamPartitions
	return c
}

func (w *walk) upstreamData() string {
	return filepath.Join(w.dir, fmt.Sprint("upstream", w.upstreams))
}

func (w *walk) connect() {
	w.connected = true
	w.uplink.Restore(w.upstream.Address())
}

// whileUpstreamIsOff calls do while the upstream is shut down.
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
	w.isRestored = true
	return w.trackDestroyed(ctx, guarantees.UpstreamLostRecords, func() error {
		return w.whileUpstreamIsOff(func() error {
			lost, err := w.atStoppedUpstream(ctx)
			if err != nil {
				return err
			}
			if err := os.RemoveAll(w.upstreamData()); err != nil {
				return err
			}
			if err := copyDir(w.backup, w.upstreamData()); err != nil {
				return err
			}
			restored, err := w.atStoppedUpstream(ctx)
			maps.DeleteFunc(lost, func(r record, _ struct{}) bool { return restored.has(r) })
			maps.Copy(w.lostByRestore, lost)
			return err
		})
	})
}

// atStoppedUpstream returns the records of an upstream that is shut down. It cuts the uplink, so that no gateway adds
// any while the upstream runs to be read.
func (w *walk) atStoppedUpstream(ctx context.Context) (records, error) {
	w.uplink.Cut()
	if err := w.upstream.Start(); err != nil {
		return nil, err
	}
	stored, err := w.atUpstream(ctx)
	return stored, errors.Join(err, w.upstream.Process().Stop(syscall.SIGTERM))
}

// replaceUpstream replaces the upstream with an empty one. The old one's records do not count as lost.
func replaceUpstream(ctx context.Context, w *walk, _ []string) error {
	return w.whileUpstreamIsOff(func() error {
		stored, err := w.atStoppedUpstream(ctx)
		if err != nil {
			return err
		}
		maps.Copy(w.atOldUpstreams, stored)
		maps.Copy(w.atOldUpstreams, w.seenAtUpstream) // gateways do not resend records that the old upstream once had
		clear(w.seenAtUpstream)
		w.backup = ""
		w.upstreams++
		w.ledger.EachAcked(func(topic string, _ int64) { w.firstAtNewUpstream[topic] = 0 })
		for topic := range w.firstAtNewUpstream {
			w.firstAtNewUpstream[topic] = w.ledger.Next(topic)
		}
		w.upstream = w.newUpstream()
		return nil
	})
}

func deleteTopic(ctx context.Context, w *walk, _ []string) error {
	defer w.uplink.Hold()() // otherwise the topic gets records that seenAtUpstream misses
	return w.trackDestroyed(ctx, guarantees.UpstreamLostRecords, func() error {
		maps.Copy(w.deleted, w.seenAtUpstream)
		return fakekafka.NewReader(w.upstream.Address()).Delete(ctx, stream)
	})
}
