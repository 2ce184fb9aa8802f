package cli

import (
	"fmt"
	"slices"
	"strings"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// partitionJSON is one partition of `cistern partitions --json`.
type partitionJSON struct {
	Stream string `json:"stream"`
	api.Partition

	siteOnly    bool   // never drained
	origin      string // the stream's name at the gateway's previous site; "" for a stream that is in use
	hasReplica  bool   // this gateway has a replica
	drainedHere bool   // this gateway drains it
}

func (p *partitionJSON) name() string { return fmt.Sprintf("%s/%d", p.Stream, p.Partition.Partition) }

// title returns the name for a table. Names of orphaned streams are long, and therefore
// shortened unless the table is wide.
func (p *partitionJSON) title(wide bool) string {
	if p.origin == "" || wide {
		return p.name()
	}
	return fmt.Sprintf("%s/%d orphaned", p.origin, p.Partition.Partition)
}

func allPartitions(d *api.Document) []partitionJSON {
	all := []partitionJSON{}
	for s, p := range d.Partitions() {
		all = append(all, partitionJSON{s.Name, *p, s.SiteOnly, s.Origin, d.Site == nil || p.Role != "", d.Drains(p)})
	}
	return all
}

// drainedPartitions returns the partitions whose records are sent upstream.
func drainedPartitions(d *api.Document) []partitionJSON {
	return slices.DeleteFunc(allPartitions(d), func(p partitionJSON) bool { return p.siteOnly })
}

// devicePartitions returns the partitions with the messages of devices: all but those of tables.
func devicePartitions(d *api.Document) []partitionJSON {
	hasNoCommands := d.Downlink != nil && d.Downlink.RequestsOnly
	return slices.DeleteFunc(allPartitions(d), func(p partitionJSON) bool {
		return metadata.IsTable(p.Stream) || (hasNoCommands && metadata.IsDownlink(p.Stream))
	})
}

// cells has a function for each column that a table of partitions can have. It returns the text of
// the cell, or "" if this gateway does not know it.
var cells = map[string]func(p *partitionJSON) string{
	"STATE":     func(p *partitionJSON) string { return p.StateText },
	"LEADER":    func(p *partitionJSON) string { return p.Leader },
	"EPOCH":     func(p *partitionJSON) string { return human.Count(p.LeaderEpoch) },
	"REPLICAS":  func(p *partitionJSON) string { return strings.Join(p.Replicas, ", ") },
	"ISR":       func(p *partitionJSON) string { return strings.Join(p.ISR, ", ") },
	"IN SYNC":   inSyncCell,
	"LAG":       func(p *partitionJSON) string { return p.LagText() },
	"START":     func(p *partitionJSON) string { return human.Count(p.StartOffset) },
	"HW":        func(p *partitionJSON) string { return human.Count(p.HighWatermark) },
	"END":       func(p *partitionJSON) string { return human.Count(p.EndOffset) },
	"NEXT":      func(p *partitionJSON) string { return human.Count(p.Cursor) },
	"TARGET":    func(p *partitionJSON) string { return human.Printable(p.Target) },
	"BACKLOG":   func(p *partitionJSON) string { return p.Backlog.Shown().Count() },
	"SIZE":      func(p *partitionJSON) string { return human.Bytes(p.Backlog.Shown().Bytes) },
	"OLDEST":    func(p *partitionJSON) string { return human.Seconds(p.Backlog.Shown().OldestSeconds) },
	"DLQ":       func(p *partitionJSON) string { return human.Count(p.InDLQ) },
	"DROPPED":   func(p *partitionJSON) string { return human.Count(p.Dropped) },
	"LOST":      lostCell,
	"RECORDS/S": func(p *partitionJSON) string { return human.Rate(p.RecordsPerSecond) },
	"BYTES/S":   func(p *partitionJSON) string { return human.Bytes(int64(p.BytesPerSecond)) },
	"DONE IN":   func(p *partitionJSON) string { return timeText(p.SecondsLeft) },
}

// Kinds of columns.
var (
	textColumns = []string{"STATE", "LEADER", "REPLICAS", "ISR", "IN SYNC", "TARGET"}

	// Every gateway of the site knows siteColumns, and only the gateway that drains a partition knows
	// its drainColumns. Each gateway with a replica knows the other columns.
	siteColumns  = []string{"STATE", "LEADER", "REPLICAS", "ISR", "IN SYNC", "EPOCH"}
	drainColumns = []string{"NEXT", "TARGET", "RECORDS/S", "BYTES/S", "DONE IN"}
)

// showPartitions prints a table of partitions with these columns, and below it the note of each
// partition.
func showPartitions(b *strings.Builder, d *api.Document, all []partitionJSON, wide bool, note func(*api.Document, *partitionJSON) string, columns ...string) {
	t := table{wide: wide}
	t.row(append([]string{"PARTITION"}, columns...)...)
	for i, name := range columns {
		if slices.Contains(textColumns, name) {
			t.left = append(t.left, i+1)
		}
	}
	var notes human.Groups
	for i := range all {
		p := &all[i]
		row := []string{p.title(wide)}
		for _, name := range columns {
			known := p.hasReplica || slices.Contains(siteColumns, name)
			if slices.Contains(drainColumns, name) {
				known = p.drainedHere
			}
			cell := "-"
			if known {
				cell = orDash(cells[name](p))
			}
			row = append(row, cell)
		}
		t.row(row...)
		notes.Add(p.name(), note(d, p))
	}
	t.write(b)
	writeNotes(b, &notes)
}

// lostCell returns the number of lost records, followed by + if there may be more.
func lostCell(p *partitionJSON) string {
	if p.LostUnknown > 0 {
		return human.Count(p.Lost) + "+"
	}
	return human.Count(p.Lost)
}

func inSyncCell(p *partitionJSON) string {
	if len(p.Replicas) == 0 {
		return ""
	}
	return fmt.Sprintf("%d of %d", len(p.ISR), len(p.Replicas))
}

// partitionTitle returns the display name of a partition. Orphaned logs are marked, because they
// have their own offsets.
func partitionTitle(name string) string {
	if metadata.IsOrphan(name) {
		return metadata.Origin(name) + " (orphaned)"
	}
	return name
}

func timeText(seconds *float64) string {
	if seconds == nil {
		return "unknown"
	}
	return human.Seconds(*seconds)
}
