package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/cross/internal/rig"
	"cistern/gossip/metadata"
)

// drainCPU compares the CPU time of the drain with that of a producer that decodes and re-encodes every
// record.
func drainCPU(ctx context.Context, p *plan) error {
	t := newTable(p.out, "Drain CPU", "Records per CPU second, as a multiple of a producer that decodes each record and sends it with franz-go.",
		"records in a stored batch", "drain")
	for _, records := range []int{1, 10, 50, 250, 1000} {
		rates := map[string][]float64{}
		large := records >= 1000 // large batches are sent unchanged; smaller ones are merged
		for _, method := range []string{"drain", "franz-go"} {
			maxBytes := int64(32 << 20)
			if large && method == "drain" {
				maxBytes = 512 << 20 // the drain does not decode them and would finish too quickly to measure
			}
			c := DrainParams{Method: method, Records: records, Codec: metadata.CodecGzip, Bytes: min(maxBytes, int64(records)*8e6) / fullOrQuick[int64](p, 1, 16)}
			for range p.rounds {
				got, cpu, err := drainToStub(ctx, c, rig.Link{})
				if err != nil {
					return err
				}
				rates[method] = append(rates[method], float64(got.Records)/cpu.Seconds())
			}
		}
		ours := median(rates["drain"])
		franzGo := median(rates["franz-go"])
		name := fmt.Sprintf("drain of batches of %d records", records)
		if large {
			p.figure(name+", records per CPU second relative to franz-go", ours/franzGo, atLeast(5))
		}
		p.comparison.Speed(name, ours, "franz-go", franzGo)
		t.row(records, ours/franzGo)
	}
	return nil
}

// drainLink measures how much of a high-latency link's bandwidth the drain uses.
func drainLink(ctx context.Context, p *plan) error {
	link := rig.Link{RoundTrip: 300 * time.Millisecond, BitsPerSecond: 20_000_000}
	t := newTable(p.out, "A high-latency link", "20 Mbit/s, 300 ms round trip, simulated by a proxy.", "batches, KiB", "link utilization, %")
	for _, c := range []DrainParams{{Records: 4000, Codec: metadata.CodecNone}, {Records: 1000, Codec: metadata.CodecGzip}} {
		c.Method = "drain"
		c.Bytes = fullOrQuick[int64](p, 40<<20, 8<<20)
		got, _, err := drainToStub(ctx, c, link)
		if err != nil {
			return err
		}
		utilization := 100 * 8 * got.bytesPerSecond() / float64(link.BitsPerSecond)
		if c.Codec == metadata.CodecNone {
			p.figure("utilization of a 20 Mbit/s, 300 ms link with large batches, %", utilization, atLeast(90))
		}
		t.row(got.Stored/got.Batches>>10, count(utilization))
	}
	return nil
}

// drainFresh measures how long new records take to reach the upstream while a backlog drains over a slow
// link.
func drainFresh(ctx context.Context, p *plan) error {
	t := newTable(p.out, "New records behind a backlog", "256 kbit/s, 100 ms round trip, live_first, one record a second.", "records", "median, s", "longest, s")
	c := DrainParams{Method: "live first", Records: 250, Codec: metadata.CodecGzip, Bytes: 16 << 20, Duration: fullOrQuick(p, 40*time.Second, 8*time.Second)}
	got, _, err := drainToStub(ctx, c, rig.Link{RoundTrip: 100 * time.Millisecond, BitsPerSecond: 256_000})
	if err != nil {
		return err
	}
	if len(got.Fresh) == 0 {
		return errors.New("no new record arrived")
	}
	p.figure("fresh record behind a backlog on 256 kbit/s, maximum latency, s", slices.Max(got.Fresh), atMost(1))
	t.row(len(got.Fresh), median(got.Fresh), slices.Max(got.Fresh))
	return nil
}

// drainToStub drains a log to a stub broker over link. If link is the zero value, it connects directly.
func drainToStub(ctx context.Context, c DrainParams, link rig.Link) (got brokerStats, cpu time.Duration, err error) {
	s, err := newStubBroker()
	if err != nil {
		return got, 0, err
	}
	defer s.close()
	c.Broker = s.address()
	if link != (rig.Link{}) {
		uplink, err := rig.NewUplink()
		if err != nil {
			return got, 0, err
		}
		defer uplink.Close()
		uplink.SetLink(link)
		uplink.Restore(s.address())
		c.Broker = uplink.Address()
		s.advertise(c.Broker)
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	cpu, err = runInChild[DrainParams, time.Duration](ctx, "drain", c)
	return s.take(), cpu, err
}
