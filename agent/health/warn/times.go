package warn

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
)

// checkTimestamps warns about topics that modify or delete old records. An age limit that a long outage would
// exceed is reported immediately. Any limit is reported once the oldest undrained record has reached half of
// it.
func checkTimestamps(h *Health, d *api.Document) {
	var short, near human.Groups
	for s, p := range d.Partitions() {
		t := &p.Times
		oldest := time.Duration(p.Backlog.OldestSeconds * float64(time.Second))
		switch topic := topicOf(p.Target); {
		case t.MaxAge > 0 && oldest >= t.MaxAge/2:
			near.Add(fmt.Sprintf("%s/%d, oldest %s", s.Name, p.Partition, human.Age(oldest)), limitText(topic, t, &d.Uplink))
		case kafkasink.EndangersTimestamps(*t):
			short.Add(s.Name, limitText(topic, t, &d.Uplink))
		}
	}
	for code, of := range map[api.Code]*human.Groups{api.TimeLimitNear: &near, api.TimestampsNotPreserved: &short} {
		text := limitTexts(of)
		h.Update(code, text != "", "%s", text)
	}
	checkRestamped(h, &d.Restamped)
}

// checkRestamped warns about records whose timestamps were replaced, or could not be corrected.
func checkRestamped(h *Health, r *status.RestampedCounts) {
	var all []string
	unlisted := r.Records
	for _, stream := range slices.Sorted(maps.Keys(r.Streams)) {
		all = append(all, human.Plural(r.Streams[stream], "record")+" of "+stream)
		unlisted -= r.Streams[stream]
	}
	if unlisted > 0 {
		all = append(all, human.Plural(unlisted, "record")+" of other streams")
	}
	h.Update(api.TimestampsReplaced, r.Records > 0, "%s", human.Names(all))
}

// minClockError is the smallest difference from the upstream's clock that raises a warning.
const minClockError = 2 * time.Minute

// checkClock warns if the clock differs from the upstream's.
func checkClock(h *Health, u *status.Uplink) {
	ahead, side := time.Duration(u.ClockAheadSeconds)*time.Second, "ahead of"
	if ahead < 0 {
		side = "behind"
	}
	h.Update(api.ClockSkew, ahead.Abs() >= minClockError, "this gateway's clock is about %s %s the upstream's", human.Age(ahead.Abs().Round(time.Minute)), side)
}

// limitTexts joins the texts about topics, each with its streams or partitions.
func limitTexts(of *human.Groups) string {
	var all []string
	for text, names := range of.All() {
		all = append(all, fmt.Sprintf("%s (%s)", text, human.Names(names)))
	}
	return strings.Join(all[:min(len(all), human.MaxNames)], "; ")
}

// topicOf returns the topic in a drain target like plant/7.
func topicOf(target string) string {
	if i := strings.LastIndexByte(target, '/'); i >= 0 {
		return target[:i]
	}
	return target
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
	return fault + ": " + fix
}
