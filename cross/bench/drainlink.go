package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/shape"
	"cistern/gossip/metadata"
)

// drainLink measures how much of a link's bandwidth the drain uses if the round trip is long.
func drainLink(ctx context.Context, p *plan) error {
	t := newTable(p.out, "A long link", "20 Mbit/s, 300 ms round trip, simulated by a proxy. "+
		"\"Link filled\" is the used share of the bandwidth between the first batch and the last.",
		"method", "batches", "sent MiB", "seconds", "link filled")
	for _, c := range []DrainSetting{
		{Method: "verbatim", Records: 4000, Codec: metadata.CodecNone},
		{Method: "verbatim", Records: 1000, Codec: metadata.CodecGzip},
		{Method: "merged", Records: 250, Codec: metadata.CodecGzip},
	} {
		c.Bytes = 40 << 20
		if p.quick {
			c.Bytes = 8 << 20
		}
		const bytesPerSecond = 20_000_000 / 8
		got, _, err := overLink(ctx, c, bytesPerSecond, 300*time.Millisecond)
		if err != nil {
			return err
		}
		took := got.Last.Sub(got.First)
		filled := 100 * float64(got.Stored-got.FirstLen) / took.Seconds() / bytesPerSecond
		if c.Codec == metadata.CodecNone {
			p.figure("share of a link of 20 Mbit/s and 300 ms that large batches fill, %", filled, atLeast(90))
		}
		t.row(c.Method, fmt.Sprintf("%.0f KiB", float64(got.Stored)/float64(got.Batches)/1024), fmt.Sprintf("%.1f", mib(got.Stored)), fmt.Sprintf("%.1f", took.Seconds()),
			fmt.Sprintf("%.0f %%", filled))
	}
	return nil
}

// overLink drains over a link with this bandwidth and round-trip time.
func overLink(ctx context.Context, c DrainSetting, bytesPerSecond int, rtt time.Duration) (received, Drained, error) {
	s, err := newStubBroker()
	if err != nil {
		return received{}, Drained{}, err
	}
	defer s.close()
	link, err := newSlowLink(s.address(), bytesPerSecond, rtt)
	if err != nil {
		return received{}, Drained{}, err
	}
	defer link.close()
	s.advertise(link.address())
	c.Broker = link.address()
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	d, err := inChild[DrainSetting, Drained](ctx, "drain", c)
	return s.take(), d, err
}

// drainFresh measures how long new records take to the centre while a backlog is drained over
// a slow link.
func drainFresh(ctx context.Context, p *plan) error {
	t := newTable(p.out, "Fresh records behind a backlog", "256 kbit/s, 100 ms round trip, one record a second; seconds until it is at the centre. "+
		"\"Link filled\" is the used share of the bandwidth.",
		"order", "fresh records", "median", "worst", "link filled")
	for _, method := range []string{"strict, with fresh records", "live first, with fresh records"} {
		const bytesPerSecond = 256_000 / 8
		c := DrainSetting{Method: method, Records: 250, Codec: metadata.CodecGzip, Bytes: 16 << 20, Duration: 40 * time.Second}
		if p.quick {
			c.Duration = 8 * time.Second
		}
		got, _, err := overLink(ctx, c, bytesPerSecond, 100*time.Millisecond)
		if err != nil {
			return err
		}
		median, worst := "–", "none arrived"
		if n := len(got.Fresh); n > 0 {
			slices.Sort(got.Fresh)
			median, worst = fmt.Sprintf("%.2f", got.Fresh[n/2].Seconds()), fmt.Sprintf("%.2f", got.Fresh[n-1].Seconds())
			if strings.HasPrefix(method, "live first") {
				p.figure("fresh record behind a backlog on 256 kbit/s, seconds at worst", got.Fresh[n-1].Seconds(), atMost(1))
			}
		}
		took := got.Last.Sub(got.First)
		t.row(method[:len(method)-len(", with fresh records")], fmt.Sprint(len(got.Fresh)), median, worst,
			fmt.Sprintf("%.0f %%", 100*float64(got.Stored-got.FirstLen)/took.Seconds()/bytesPerSecond))
	}
	return nil
}

// drainWithFreshRecords drains for c.Duration while a new record arrives each second.
func drainWithFreshRecords(order drain.Order) func(DrainSetting, *repeatingLog) error {
	return func(c DrainSetting, l *repeatingLog) error {
		gate := pace.New(pace.Config{LiveFirst: order == drain.OrderLiveFirst})
		return drainWith(c, l, drain.Config{Order: order, Gate: gate, Shaper: shape.New(shape.Config{})}, func() error {
			ticks := time.NewTicker(time.Second)
			defer ticks.Stop()
			end := time.After(c.Duration)
			for {
				select {
				case now := <-ticks.C:
					if err := l.append(now); err != nil {
						return err
					}
				case <-end:
					return nil
				}
			}
		})
	}
}
