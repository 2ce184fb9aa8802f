package warn

import (
	"cmp"
	"fmt"
	"time"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
)

// checkGrowth describes the backlog that grows fastest. Anything that stops the drain altogether has its own warning.
func (c *check) checkGrowth() {
	var worst *status.BacklogGrowth
	var name string
	for s, p := range c.Partitions() {
		b := p.Behind
		if b == nil || !isDraining(c.Document, p) {
			continue
		}
		if worst == nil || b.InPerSecond-b.OutPerSecond > worst.InPerSecond-worst.OutPerSecond {
			worst = b
			name = s.ID(p).String()
		}
	}
	if worst != nil {
		c.raise(api.FallingBehind, "%s receives %s records/s, but sends only %s. %s", name, human.Rate(worst.InPerSecond), human.Rate(worst.OutPerSecond), bottleneck(worst, &c.Uplink))
	}
}

// isDraining reports whether nothing prevents the partition's records from being sent. Probing the uplink
// after a failure does not count as preventing it.
func isDraining(d *api.Document, p *api.Partition) bool {
	closed := d.Uplink.Pacing != nil && !d.Uplink.Pacing.Open
	if closed || d.Uplink.State == status.UplinkDown {
		return false
	}
	return !p.Paused && p.State != status.DrainStopped && p.State != status.DrainRepairing
}

// bottleneck names what the drain spends most of its time on, and the fix.
func bottleneck(b *status.BacklogGrowth, u *status.Uplink) string {
	limit := cmp.Or(u.Pacing, new(status.Pacing)).BytesPerSecond
	waiting := b.AwaitingAck
	limited := b.Paced
	if limit == 0 { // the limiter only keeps the link's queue short
		waiting += limited
		limited = 0
	}
	switch max(waiting, limited, b.Preparing, b.Retrying) {
	case waiting:
		return upstreamBottleneck(b, u)
	case limited:
		return fmt.Sprintf("The limit is bytes_per_second in [uplink], at %s/s.", human.Bytes(limit))
	case b.Preparing:
		return fmt.Sprintf("The limit is the gateway's CPU or disk: reading and compressing takes %.0f %% of the time.", 100*b.Preparing)
	}
	cause := cmp.Or(u.Bottleneck, b.Failure, u.ReadQuota, "the drain keeps looking up its position")
	return fmt.Sprintf("Retries take %.0f %% of the time: %s.", 100*b.Retrying, cause)
}

// upstreamBottleneck explains why acknowledgments come too slowly.
func upstreamBottleneck(b *status.BacklogGrowth, u *status.Uplink) string {
	switch {
	case u.Bottleneck != "":
		return human.Capitalize(u.Bottleneck) + "."
	case u.SaturatedBytesPerSecond > 0:
		return fmt.Sprintf("The limit is the link's bandwidth, at %s/s.", human.Bytes(int64(u.SaturatedBytesPerSecond)))
	case b.OutPerSecond == 0:
		return "No batch was acknowledged. Check the broker, and the link behind any proxy."
	}
	latency := b.InFlight / b.OutPerSecond // Little's law
	switch {
	case u.RoundTripSeconds == 0:
		return fmt.Sprintf("Acknowledgments take %s. Check the broker and the link.", duration(latency))
	case latency <= 2*u.RoundTripSeconds:
		return fmt.Sprintf("The limit is the round trip of %s, with %s in flight. Give the stream more partitions.",
			duration(u.RoundTripSeconds), human.Plural(int64(b.InFlight+0.5), "record"))
	}
	return fmt.Sprintf("The limit is the broker's speed, or the bandwidth behind a proxy: acknowledgments take %s, but a round trip only %s.",
		duration(latency), duration(u.RoundTripSeconds))
}

// duration formats seconds: 0.3ms, 104ms, 7.2s.
func duration(seconds float64) string {
	d := time.Duration(seconds * float64(time.Second))
	if d < time.Second {
		return human.Rate(seconds*1000) + "ms"
	}
	return d.Round(100 * time.Millisecond).String()
}
