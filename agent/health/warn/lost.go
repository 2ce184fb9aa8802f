package warn

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// lostTexts describes each partition's undismissed losses.
func lostTexts(d *api.Document) (all []string) {
	sums := map[string]*api.Loss{}
	var names []string
	for _, l := range d.Storage.Lost {
		if l.Dismissed {
			continue
		}
		name := fmt.Sprintf("of %s/%d", metadata.Origin(l.Stream), l.Partition)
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

// lossText describes the number and offsets of lost records, and how long ago the loss was found.
func lossText(name string, l *api.Loss) string {
	text := fmt.Sprintf("%s %s (offsets %d to %d", human.Plural(l.Records, "record"), name, l.First, l.Last)
	switch {
	case l.Records == 0:
		text = fmt.Sprintf("up to %s %s (from offset %d on", human.Bytes(l.Unknown), name, l.First)
	case l.Unknown > 0:
		text += fmt.Sprintf(", and up to %s after them", human.Bytes(l.Unknown))
	case l.Records == 1:
		text = fmt.Sprintf("1 record %s (offset %d", name, l.First)
	}
	return text + fmt.Sprintf("; found %s ago)", human.Seconds(l.Seconds))
}

// checkLosses sets and clears the warnings about lost and dropped records.
func checkLosses(h *Health, d *api.Document) {
	lost := lostTexts(d)
	var dropped, discarded []string
	byOrigin := map[string]int64{}
	for i := range d.Streams {
		if s := &d.Streams[i]; s.NewlyDropped() > 0 {
			byOrigin[cmp.Or(s.Origin, s.Name)] += s.NewlyDropped()
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byOrigin)) {
		dropped = append(dropped, human.Plural(byOrigin[name], "record")+" of "+name)
	}
	for _, l := range d.SiteLosses() {
		records, atMost := "records", "any records"
		if l.Records > 0 {
			records = human.Plural(l.Records, "record")
			atMost = "up to " + records
		}
		switch l.Cause {
		case metadata.LossDamaged:
			lost = append(lost, records+" on "+l.Gateway)
		case metadata.LossDropped:
			if len(byOrigin) == 0 { // replicas drop the same records, and the local count is more recent
				dropped = append(dropped, records+" on "+l.Gateway)
			}
		case metadata.LossUncleanElection:
			discarded = append(discarded, fmt.Sprintf("%s of %s that only %s had before an unclean election", atMost, l.Stream, l.Gateway))
		case metadata.LossRecovered:
			discarded = append(discarded, atMost+" that only the missing gateways had when the site was recovered at "+l.Gateway)
		case metadata.LossRolledBack:
			discarded = append(discarded, "any records that the site acknowledged without "+l.Gateway+" before the other gateways were restored from older images")
		default:
			discarded = append(discarded, atMost+" that only the previous disk of "+l.Gateway+" had")
		}
	}
	h.Update(api.DiskUnreadable, len(d.Storage.Unreadable) > 0, "%s", human.Names(d.Storage.Unreadable))
	h.Update(api.RecordsLost, len(lost) > 0, "%s", human.Names(lost))
	h.Update(api.RecordsDropped, len(dropped) > 0, "%s so far", human.Names(dropped))
	h.Update(api.RecordsDiscarded, len(discarded) > 0, "%s", human.Names(discarded))
}
