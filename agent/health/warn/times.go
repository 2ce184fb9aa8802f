package warn

import (
	"maps"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/host/clock"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
)

// minClockError is the smallest difference from the upstream's clock that raises a warning.
const minClockError = 2 * time.Minute

// checkTimes covers the clock and the timestamps of records.
func (c *check) checkTimes() {
	shown := c.now.UTC().Format("2006-01-02 15:04 MST")
	switch ahead := time.Duration(c.Uplink.ClockAheadSeconds) * time.Second; {
	case c.Gateway.Clock == clock.Unset:
		c.raise(api.ClockWrong, "It was never set, and shows %s.", shown)
	case ahead >= minClockError:
		c.raise(api.ClockWrong, "It is about %s ahead of Kafka's.", human.Age(ahead.Round(time.Minute)))
	case -ahead >= minClockError:
		c.raise(api.ClockWrong, "It is about %s behind Kafka's.", human.Age(-ahead.Round(time.Minute)))
	case c.Gateway.Clock == clock.Unsynced:
		c.raise(api.ClockUnsynced, "It is not synchronized, and shows %s.", shown)
	}
	r := &c.Restamped
	c.when(r.Records > 0, api.TimestampsReplaced, "This concerns %s of %s.", records(r.Records), human.Names(slices.Sorted(maps.Keys(r.Streams))))
	c.checkIgnoredTimes()

	// An age limit that a long outage would exceed is shown immediately, and any other once the backlog has half that age.
	var limits human.Groups
	for s, p := range c.Partitions() {
		isNear := p.Times.MaxAge > 0 && p.Backlog.OldestSeconds >= p.Times.MaxAge.Seconds()/2
		if isNear || kafkasink.EndangersTimestamps(p.Times) {
			topic, _, _ := strings.CutLast(p.Target, "/") // as in plant/7
			limits.Add(s.Name, limitText(topic, &p.Times, &c.Uplink))
		}
	}
	for limit, streams := range limits.All() {
		c.raise(api.UpstreamAdvice, "Old records of %s get new timestamps, because %s.", human.Names(streams), limit)
	}
}

// checkIgnoredTimes leaves out the examples, because a warning travels in reports, which all sites can read.
func (c *check) checkIgnoredTimes() {
	for _, t := range c.IgnoredTimes {
		c.raise(api.DeviceTimeIgnored, "%s gave no time for %s of %s. A recent payload %s.", t.Pointer, records(t.Records), t.Stream, t.Problem)
	}
}

// limitText describes how a topic treats old records, and the command that changes it.
func limitText(topic string, t *status.TimestampPolicy, u *status.Uplink) string {
	var server string
	if len(u.Brokers) > 0 {
		server = u.Brokers[0]
	}
	fault, fix := kafkasink.ExplainTimes(topic, *t, server)
	if fix == "" {
		return fault
	}
	return fault + ". To prevent that: " + fix
}
