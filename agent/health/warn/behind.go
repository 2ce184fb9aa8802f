package warn

import (
	"cmp"
	"fmt"
	"time"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
)

// checkGrowth sets and clears the warning about backlogs that keep growing, and describes the
// fastest-growing partition. Anything that stops the drain altogether has its own warning.
func checkGrowth(h *Health, d *api.Document) {
	var worst *status.BacklogGrowth
	name, others := "", 0
	for s, p := range d.Partitions() {
		b := p.Behind
		if b == nil || !isDraining(d, p) {
			continue
		}
		if worst != nil {
			others++
		}
		if worst == nil || b.InPerSecond-b.OutPerSecond > worst.InPerSecond-worst.OutPerSecond {
			worst, name = b, s.ID(p).String()
		}
	}
	if worst == nil {
		h.Clear(api.FallingBehind)
		return
	}
	more := ""
	if others > 0 {
		more = fmt.Sprintf(" (and %s)", human.Plural(others, "more partition"))
	}
	h.Set(api.FallingBehind, "%s%s: %s records/s in, %s out; %s", name, more, human.Rate(worst.InPerSecond), human.Rate(worst.OutPerSecond), bottleneck(worst, &d.Uplink))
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
	waiting, limited := b.AwaitingAck, b.Paced
	if limit == 0 { // the limiter only keeps the link's queue short
		waiting, limited = waiting+limited, 0
	}
	switch max(waiting, limited, b.Preparing, b.Retrying) {
	case waiting:
		return upstreamBottleneck(b, u)
	case limited:
		return fmt.Sprintf("the rate limit of %s/s holds records back: raise bytes_per_second in [uplink]", human.Bytes(limit))
	case b.Preparing:
		return fmt.Sprintf("the gateway's CPU or disk is the limit, since reading and compressing records takes %.0f %% of the time: "+
			"check what else uses them, or use faster hardware", 100*b.Preparing)
	}
	cause := cmp.Or(u.Bottleneck, b.Failure, "the drain keeps looking up its position in the upstream")
	return fmt.Sprintf("retries take %.0f %% of the time: %s", 100*b.Retrying, cause)
}

// upstreamBottleneck explains why acknowledgments come too slowly.
func upstreamBottleneck(b *status.BacklogGrowth, u *status.Uplink) string {
	switch {
	case u.Bottleneck != "":
		return u.Bottleneck
	case u.SaturatedBytesPerSecond > 0:
		return fmt.Sprintf("the link's bandwidth is used up at %s/s: send less, or get a faster link", human.Bytes(int64(u.SaturatedBytesPerSecond)))
	case b.OutPerSecond == 0:
		return "no batch was acknowledged: check the broker, and the link behind any proxy"
	}
	latency := b.InFlight / b.OutPerSecond // Little's law
	switch {
	case u.RoundTripSeconds == 0:
		return fmt.Sprintf("acknowledgments take %s: check the broker and the link", duration(latency))
	case latency <= 2*u.RoundTripSeconds:
		return fmt.Sprintf("the round trip of %s is the limit, with %s in flight: give the stream more partitions, or use a closer upstream",
			duration(u.RoundTripSeconds), human.Plural(int64(b.InFlight+0.5), "record"))
	}
	return fmt.Sprintf("the broker's speed is the limit, or the link's bandwidth behind a proxy: acknowledgments take %s, but a round trip only %s",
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
