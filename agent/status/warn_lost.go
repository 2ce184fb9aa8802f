package status

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/gossip/human"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/forward"
)

// lossWarningTime is how long a gateway has to run after a loss until the warning ends. An operator who
// checks once a week sees it.
const lossWarningTime = 8 * 24 * time.Hour

func isRecent(seconds float64) bool { return seconds < lossWarningTime.Seconds() }

// CountLost adds the lost records in Storage.Lost to the counts of their partitions and streams.
func (d *Document) CountLost() {
	for _, l := range d.Storage.Lost {
		i := slices.IndexFunc(d.Streams, func(s Stream) bool { return s.Name == l.Stream })
		if i < 0 {
			i = slices.IndexFunc(d.Streams, func(s Stream) bool { return s.Name == metadata.Origin(l.Stream) })
		}
		if i < 0 || int(l.Partition) >= len(d.Streams[i].Partitions) {
			continue
		}
		s := &d.Streams[i]
		p := &s.Partitions[l.Partition]
		p.Lost += l.Records
		s.Lost += l.Records
		p.LostUnknown = max(p.LostUnknown, l.Unknown)
	}
}

// lost describes the recent losses of each partition.
func (d *Document) lost() (all []string) {
	sums := map[string]*segstore.Loss{}
	var names []string
	for _, l := range d.Storage.Lost {
		if !isRecent(l.Seconds) {
			continue
		}
		name := fmt.Sprintf("of %s/%d", metadata.Origin(l.Stream), l.Partition)
		if strings.HasPrefix(l.Stream, forward.ParkedPrefix) {
			name = "parked for" + name[2:]
		}
		sum := sums[name]
		if sum == nil {
			names, sums[name] = append(names, name), &l
			continue
		}
		sum.Records += l.Records
		sum.First, sum.Last = min(sum.First, l.First), max(sum.Last, l.Last)
		sum.Unknown, sum.Seconds = max(sum.Unknown, l.Unknown), min(sum.Seconds, l.Seconds)
	}
	for _, name := range names {
		all = append(all, lossText(name, sums[name]))
	}
	return all
}

// lossText returns the number and offsets of lost records, and the time since they were found.
func lossText(name string, l *segstore.Loss) string {
	text := fmt.Sprintf("%s %s (offsets %d to %d", human.Plural(l.Records, "record"), name, l.First, l.Last)
	switch {
	case l.Records == 0:
		text = fmt.Sprintf("up to %s %s (from offset %d on", human.Bytes(l.Unknown), name, l.First)
	case l.Unknown > 0:
		text += fmt.Sprintf(", and up to %s behind them", human.Bytes(l.Unknown))
	case l.Records == 1:
		text = fmt.Sprintf("1 record %s (offset %d", name, l.First)
	}
	return text + fmt.Sprintf("; found %s ago)", human.Seconds(l.Seconds))
}

// warnOfLost sets and clears the warnings about lost and dropped records.
func warnOfLost(h *Health, d *Document) {
	lost := d.lost()
	isParked := func(text string) bool { return strings.Contains(text, " parked for ") }
	if d.Site != nil && d.Site.Parking.Lost > 0 && !slices.ContainsFunc(lost, isParked) {
		lost = append(lost, human.Plural(d.Site.Parking.Lost, "parked record")+" since the start") // their offsets are not known
	}
	var dropped []string
	for _, s := range d.Streams {
		if slices.ContainsFunc(s.Partitions, func(p Partition) bool { return p.Dropped > 0 && isRecent(p.DroppedSeconds) }) {
			dropped = append(dropped, human.Plural(s.Dropped, "record")+" of "+s.Name)
		}
	}
	h.Update(RecordsLost, len(lost) > 0, "%s", joinNames(lost))
	h.Update(RecordsDropped, len(dropped) > 0, "%s so far", joinNames(dropped))
}
