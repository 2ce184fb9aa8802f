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

// centrePartitions is the number of partitions of the Kafka topic. It is higher than that of
// the stream, to find records in a wrong partition.
const centrePartitions = 5

func (w *walk) newCentre() *rig.Centre {
	c := rig.NewCentre(w.programs.Centre, w.centreData(), w.uplink.Address())
	c.Cluster, c.Partitions = fmt.Sprint("centre-", w.centres), centrePartitions
	return c
}

func (w *walk) centreData() string { return filepath.Join(w.dir, fmt.Sprint("centre", w.centres)) }

func (w *walk) connect() {
	w.connected = true
	w.uplink.Restore(w.centre.Address())
}

// whileCentreIsOff calls do while the centre is shut down.
func (w *walk) whileCentreIsOff(do func() error) error {
	if err := w.centre.Process().Stop(syscall.SIGTERM); err != nil {
		return err
	}
	if err := do(); err != nil {
		return err
	}
	if err := w.centre.Start(); err != nil {
		return err
	}
	if w.connected {
		w.connect()
	}
	return nil
}

func backUp(_ context.Context, w *walk, _ []string) error {
	w.backup = filepath.Join(w.dir, "backup")
	return w.whileCentreIsOff(func() error {
		if err := os.RemoveAll(w.backup); err != nil {
			return err
		}
		return copyFolder(w.centreData(), w.backup)
	})
}

func restoreCentre(ctx context.Context, w *walk, _ []string) error {
	return w.trackDestroyed(ctx, guarantees.UpstreamLostRecords, func() error {
		return w.whileCentreIsOff(func() error {
			if err := os.RemoveAll(w.centreData()); err != nil {
				return err
			}
			return copyFolder(w.backup, w.centreData())
		})
	})
}

// replaceCentre replaces the centre by an empty one. The records of the old one are not lost.
func replaceCentre(ctx context.Context, w *walk, _ []string) error {
	w.uplink.Cut()
	if err := w.centre.Process().Stop(syscall.SIGTERM); err != nil { // finishes requests in progress
		return err
	}
	if err := w.centre.Start(); err != nil {
		return err
	}
	stored, err := w.atCentre(ctx)
	if err != nil {
		return err
	}
	maps.Copy(w.atOldCentres, stored)
	maps.Copy(w.atOldCentres, w.seenAtCentre) // gateways do not send records again that the old centre had once
	clear(w.seenAtCentre)
	w.backup = ""
	w.centres++
	w.ledger.EachConfirmed(func(topic string, _ int64) { w.firstAtNewCentre[topic] = 0 })
	for topic := range w.firstAtNewCentre {
		w.firstAtNewCentre[topic] = w.ledger.Next(topic)
	}
	return w.whileCentreIsOff(func() error {
		w.centre = w.newCentre()
		return nil
	})
}

func deleteTopic(ctx context.Context, w *walk, _ []string) error {
	defer w.uplink.Hold()() // or the topic gets records that seenAtCentre never has
	return w.trackDestroyed(ctx, guarantees.UpstreamLostRecords, func() error {
		maps.Copy(w.deleted, w.seenAtCentre)
		return fakekafka.NewReader(w.centre.Address()).Delete(ctx, stream)
	})
}
