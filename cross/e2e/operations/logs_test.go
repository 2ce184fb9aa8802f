//go:build e2e

package operations

import (
	"fmt"
	"log/slog"
	"os"
	"regexp"

	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// location is the place of one copy of a record on a disk.
type location struct {
	disk   string // see gateway.topic
	log    metadata.PartitionID
	epoch  int32
	offset int64

	lastEpoch int32 // of all logs on the disk
}

func (l location) isInLogOf(o location) bool { return l.disk == o.disk && l.log == o.log }

// inventory maps records to their locations.
type inventory map[record][]location

// maxBatchBytes is the largest size of a batch in this test.
const maxBatchBytes = 4 << 20

// readLogs adds the records in the logs of a stopped gateway, including its orphaned logs.
func (inv inventory) readLogs(disk string, store *segstore.Store) error {
	var lastEpoch int32
	for _, log := range store.Logs() {
		lastEpoch = max(lastEpoch, log.LastEpoch())
	}
	for _, log := range store.Logs() {
		id := log.Partition()
		if metadata.Origin(id.Stream) != stream {
			continue
		}
		log.SetHighWatermark(log.EndOffset()) // Read stops there
		for next := log.StartOffset(); next < log.EndOffset(); {
			raw, err := log.Read(next, nil, 1)
			if err != nil {
				return fmt.Errorf("disk %s, %s: %w", disk, id, err)
			}
			h, err := batch.Verify(raw)
			if err != nil {
				return fmt.Errorf("disk %s, %s: %w", disk, id, err)
			}
			next = h.BaseOffset
			for stored, err := range batch.Records(raw, maxBatchBytes) {
				if err != nil {
					return fmt.Errorf("disk %s, %s: %w", disk, id, err)
				}
				if r, ok := parseRecord(stored.Value); ok {
					inv[r] = append(inv[r], location{disk, id, h.LeaderEpoch, next, lastEpoch})
				}
				next++
			}
		}
	}
	return nil
}

// takeInventory lists the records on a stopped gateway's disk, before the disk is erased or at the end of the
// run. It returns the possible duplicates stored there.
func (g *gateway) takeInventory() ([]status.InDoubtRange, error) {
	if files, err := os.ReadDir(g.data()); err != nil || len(files) == 0 {
		return nil, err
	}
	store, _, err := segstore.OpenDryRun(segstore.Config{Dir: g.data(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, fmt.Errorf("reading the disk of %s: %w", g.id, err)
	}
	defer store.Close()
	return drain.LoadPossibleDuplicates(store.State()).Ranges, g.w.inventory.readLogs(g.topic(), store)
}

// renamedTo finds the name of an orphaned stream in a gateway's log.
var renamedTo = regexp.MustCompile(`level=WARN .* renamed_to=(\S+)`)
