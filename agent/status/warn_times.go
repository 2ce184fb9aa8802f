package status

import (
	"fmt"
	"strings"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/human"
)

// timeLimitLong is the age limit of a topic from which on there is no warning until a record comes
// near it. It is Kafka's default for retention.ms.
const timeLimitLong = 7 * 24 * time.Hour

// raised has a value for each Kafka topic setting that changes or deletes old records. With that
// value they keep their timestamps.
var raised = map[string]string{
	"message.timestamp.before.max.ms":     "9223372036854775807",
	"message.timestamp.difference.max.ms": "9223372036854775807",
	"message.timestamp.type":              "CreateTime",
	"retention.ms":                        "7776000000", // 90 days
}

// warnOfTimes warns about topics that change or delete old records. A short age limit is reported at
// once, any limit when the oldest undrained record has reached half of it.
func warnOfTimes(h *Health, d *Document) {
	var short, near human.Groups
	for s, p := range d.Partitions() {
		t := &p.Times
		oldest := time.Duration(p.Backlog.OldestSeconds * float64(time.Second))
		switch topic := topicOf(p.Target); {
		case t.Setting == "": // the topic's settings are not known
		case t.AgeMax > 0 && oldest >= t.AgeMax/2:
			near.Add(fmt.Sprintf("%s/%d, oldest %s", s.Name, p.Partition, human.Age(oldest)), limitText(topic, t, &d.Uplink))
		case t.Replaced, t.AgeMax > 0 && t.AgeMax < timeLimitLong:
			short.Add(s.Name, limitText(topic, t, &d.Uplink))
		}
	}
	for code, of := range map[Code]*human.Groups{TimeLimitNear: &near, TimesNotKept: &short} {
		text := limitTexts(of)
		h.Update(code, text != "", "%s", text)
	}
}

// clockErrorMin is the difference from the centre's clock from which on there is a warning.
const clockErrorMin = 2 * time.Minute

// warnOfClock warns about a clock that differs from that of the centre.
func warnOfClock(h *Health, u *drain.Uplink) {
	ahead, side := time.Duration(u.ClockAheadSeconds)*time.Second, "ahead of"
	if ahead < 0 {
		side = "behind"
	}
	h.Update(ClockWrong, ahead.Abs() >= clockErrorMin, "this gateway's clock is about %s %s the centre's", human.Age(ahead.Abs().Round(time.Minute)), side)
}

// limitTexts joins the texts about topics, each with its streams or partitions.
func limitTexts(of *human.Groups) string {
	var all []string
	for text, names := range of.All() {
		all = append(all, fmt.Sprintf("%s (%s)", text, joinNames(names)))
	}
	return strings.Join(all[:min(len(all), namesMax)], "; ")
}

// topicOf returns the topic in a drain target like plant/7.
func topicOf(target string) string {
	if i := strings.LastIndexByte(target, '/'); i >= 0 {
		return target[:i]
	}
	return target
}

// limitText describes how a topic treats old records, and the command that changes it.
func limitText(topic string, t *drain.Times, u *drain.Uplink) string {
	text := fmt.Sprintf("topic %q takes no records older than %s", topic, human.Age(t.AgeMax))
	switch {
	case t.Replaced:
		text = fmt.Sprintf("topic %q replaces the timestamp of each record by the time of its arrival", topic)
	case t.Setting == "retention.ms":
		text = fmt.Sprintf("topic %q deletes records that are older than %s", topic, human.Age(t.AgeMax))
	}
	value := raised[t.Setting]
	if value == "" || len(u.Brokers) == 0 {
		return text
	}
	return fmt.Sprintf("%s: `kafka-configs.sh --bootstrap-server %s --alter --entity-type topics --entity-name %s --add-config %s=%s`",
		text, u.Brokers[0], topic, t.Setting, value)
}
