package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/metadata"
)

// drainSizes are the sizes of stored batches. The last one is not compressed, because a batch
// has at most 1,000,000 bytes before compression.
var drainSizes = []struct {
	records int
	codec   metadata.Codec
}{
	{10, metadata.CodecGzip},
	{50, metadata.CodecGzip},
	{250, metadata.CodecGzip},
	{1000, metadata.CodecGzip},
	{4000, metadata.CodecGzip},
	{4000, metadata.CodecNone},
}

// Limits of a measurement
const (
	batchesMax = 20_000
	drainBytes = 512 << 20
)

// drainCPU compares the CPU time of the verbatim drain with that of reading and sending the
// same bytes, and with drains that decode and encode records.
func drainCPU(ctx context.Context, p *plan) error {
	t := newTable(p.out, "CPU of the drain", "Of the sending process; the broker is a stub in another. µs per KiB of stored batches, "+
		"median of "+fmt.Sprint(p.rounds)+" rounds. \"Over\" is over reading the log and sending the same requests; records per CPU second are thousands.",
		"stored batch", "records", "read and send", "verbatim", "over, µs/KiB", "over, µs/batch", "merged", "franz-go", "verbatim, krec/CPU s", "merged, krec/CPU s", "franz-go, krec/CPU s", "verbatim to franz-go", "merged to franz-go")
	for _, size := range drainSizes {
		setting := DrainSetting{Records: size.records, Codec: size.codec}
		took := map[string]Drained{}
		for _, method := range []string{"read and send", "verbatim", "merged", "decoded, franz-go"} {
			setting.Method, setting.Bytes = method, drainAmount(p, size.records, method)
			var err error
			if took[method], err = medianDrain(ctx, p, setting); err != nil {
				return err
			}
		}
		sendOnly, verbatim, merged, franzGo := took["read and send"], took["verbatim"], took["merged"], took["decoded, franz-go"]
		over := perKiB(verbatim) - perKiB(sendOnly)
		mean := float64(verbatim.Stored) / float64(verbatim.Batches) / 1024
		name := fmt.Sprintf("drain of batches of %.1f KiB, ", mean)
		p.figure(name+"µs of CPU per KiB more than reading and sending", over, atMost(2))
		p.figure(name+"records per CPU second relative to franz-go", perCPU(verbatim)/perCPU(franzGo), atLeast(5))
		batches := fmt.Sprintf(" %s batches of %d records", size.codec, size.records)
		p.comparison.Speed("verbatim"+batches, perCPU(verbatim), "franz-go", perCPU(franzGo))
		p.comparison.Speed("merged"+batches, perCPU(merged), "franz-go", perCPU(franzGo))
		t.row(fmt.Sprintf("%.1f KiB %s", mean, size.codec), fmt.Sprint(size.records), fmt.Sprintf("%.2f", perKiB(sendOnly)),
			fmt.Sprintf("%.2f", perKiB(verbatim)), fmt.Sprintf("%.2f", over), fmt.Sprintf("%.1f", over*mean), fmt.Sprintf("%.1f", perKiB(merged)), fmt.Sprintf("%.1f", perKiB(franzGo)),
			count(perCPU(verbatim)/1000), count(perCPU(merged)/1000), count(perCPU(franzGo)/1000),
			fmt.Sprintf("%.1f", perCPU(verbatim)/perCPU(franzGo)), fmt.Sprintf("%.1f", perCPU(merged)/perCPU(franzGo)))
	}
	return nil
}

// drainAmount returns how many bytes to send. Methods that decode records are slower, so they get less.
func drainAmount(p *plan, records int, method string) int64 {
	n := min(drainBytes, int64(records)*50*batchesMax)
	if method == "decoded, franz-go" || method == "merged" {
		n = min(n, 32<<20)
	}
	if p.quick {
		n /= 16
	}
	return n
}

func perKiB(d Drained) float64 { return float64(d.CPU.Microseconds()) / (float64(d.Stored) / 1024) }
func perCPU(d Drained) float64 { return float64(d.Records) / d.CPU.Seconds() }

// medianDrain measures p.rounds times and returns the result with the median CPU time.
func medianDrain(ctx context.Context, p *plan, c DrainSetting) (Drained, error) {
	var all []Drained
	for range p.rounds {
		s, err := newStubBroker()
		if err != nil {
			return Drained{}, err
		}
		c.Broker = s.address()
		limited, cancel := context.WithTimeout(ctx, 2*time.Minute)
		d, err := inChild[DrainSetting, Drained](limited, "drain", c)
		cancel()
		s.close()
		if err != nil {
			return d, err
		}
		if got := s.take(); got.Records != d.Records {
			return d, fmt.Errorf("%s: %d records arrived of %d", c.Method, got.Records, d.Records)
		}
		all = append(all, d)
	}
	slices.SortFunc(all, func(a, b Drained) int { return int(a.CPU - b.CPU) })
	return all[len(all)/2], nil
}
