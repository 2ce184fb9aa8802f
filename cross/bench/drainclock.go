package main

import (
	"context"
	"fmt"

	"cistern/gossip/metadata"
)

// States of the gateway's clock when it stored the records.
const (
	clockSet       = "set"
	clockUnset     = "never set"
	clockCorrected = "set later" // the drain corrects the times of the records
)

// ID and time of the boot in which all records were stored.
const (
	benchBoot   = "0123456789abcdef0123456789abcdef"
	benchBootAt = 1_700_000_000_000
)

// clockRounds multiplies the number of rounds, because the differences are small.
const clockRounds = 3

// drainClock measures how much more CPU the drain needs for records that were stored before
// the gateway's clock was set.
func drainClock(ctx context.Context, p *plan) error {
	clocks := []string{clockSet, clockUnset, clockCorrected}
	t := newTable(p.out, "Records taken before the clock was set", "CPU of the drain in µs per KiB of stored batches. The columns are the states of the gateway's clock when it stored the records. "+
		"Lowest value of "+fmt.Sprint(clockRounds*p.rounds)+" rounds.", "stored batch", "records", clockSet, clockUnset, clockCorrected)
	single := *p
	single.rounds = 1
	for _, records := range []int{50, 250, 1000} {
		lowest := map[string]Drained{}
		for range clockRounds * p.rounds {
			for _, clock := range clocks {
				setting := DrainSetting{Method: "verbatim", Records: records, Codec: metadata.CodecGzip, Clock: clock, Bytes: drainAmount(p, records, "verbatim") / 2}
				d, err := medianDrain(ctx, &single, setting)
				if err != nil {
					return err
				}
				if was, ok := lowest[clock]; !ok || d.CPU < was.CPU {
					lowest[clock] = d
				}
			}
		}
		set := lowest[clockSet]
		name := fmt.Sprintf("%.1f KiB", float64(set.Stored)/float64(set.Batches)/1024)
		for _, clock := range clocks[1:] {
			p.figure(fmt.Sprintf("drain of batches of %s, clock %s: CPU relative to a clock that was set", name, clock), perKiB(lowest[clock])/perKiB(set), atMost(1.05))
		}
		t.row(name, fmt.Sprint(records), fmt.Sprintf("%.2f", perKiB(set)), fmt.Sprintf("%.2f", perKiB(lowest[clockUnset])), fmt.Sprintf("%.2f", perKiB(lowest[clockCorrected])))
	}
	return nil
}
