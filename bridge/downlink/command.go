package downlink

import (
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"cistern/bridge/record"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// DefaultExpiry is the expiry of a command that specifies none and is not retained.
const DefaultExpiry = 24 * time.Hour

// Command is a record read from the upstream. Its MQTT topic is the record key or the mqtt.topic header. The
// other headers are described in docs/guides/commands.md.
type Command struct {
	batch.Record // Offset and Timestamp are not used
	Origin       Origin

	// NotBefore is a time, on this gateway's monotonic clock, at which the upstream did not have the command
	// yet. It is zero if the command was already there when the [Source] connected.
	NotBefore time.Time
	// Invalid is the reason why the Source rejected the command, or nil.
	Invalid error
}

// Origin is the upstream position of a command.
type Origin struct {
	Partition int32  `msgpack:"partition"`
	Next      int64  `msgpack:"next"` // the offset after the command
	Time      int64  `msgpack:"time"` // the command's timestamp, in Unix milliseconds
	Sum       uint64 `msgpack:"sum"`  // checksum of the command, see Checksum; 0 if no known command precedes Next

	// InDoubtBelow is the offset below which commands are in doubt, because the site may already have stored them
	// on a disk that it has since lost. It is 0 once the position reaches that offset.
	InDoubtBelow int64 `msgpack:"in_doubt_below,omitempty"`
}

const originFormat = "%d/%d/%d/%x"

func (o Origin) header() batch.RecordHeader {
	value := fmt.Appendf(nil, originFormat, o.Partition, o.Next, o.Time, o.Sum)
	if o.InDoubtBelow != 0 {
		value = fmt.Appendf(value, "/%d", o.InDoubtBelow)
	}
	return batch.RecordHeader{Key: record.HeaderPosition, Value: value}
}

// parseOrigin returns the origin of a record in the commands stream. ok is false if the record was not written
// by the downlink.
func parseOrigin(r *batch.Record) (o Origin, ok bool) {
	text, _ := header(r, record.HeaderPosition)
	n, _ := fmt.Sscanf(text, originFormat+"/%d", &o.Partition, &o.Next, &o.Time, &o.Sum, &o.InDoubtBelow)
	return o, n >= 4
}

// Checksum returns a checksum of a record's timestamp, key, value and headers. It is never 0.
func Checksum(r *batch.Record) uint64 {
	h := fnv.New64a()
	fmt.Fprintf(h, "%d %d %s %d %s", r.Timestamp, len(r.Key), r.Key, len(r.Value), r.Value)
	for _, x := range r.Headers {
		fmt.Fprintf(h, " %q %q", x.Key, x.Value)
	}
	return max(1, h.Sum64())
}

// header returns the value of the first header with the given name.
func header(r *batch.Record, name string) (value string, ok bool) {
	i := slices.IndexFunc(r.Headers, func(h batch.RecordHeader) bool { return h.Key == name })
	if i < 0 {
		return "", false
	}
	return string(r.Headers[i].Value), true
}

func textHeader(name, value string) batch.RecordHeader {
	return batch.RecordHeader{Key: name, Value: []byte(value)}
}

// RequestPrefix is the topic prefix of admin requests, which are commands for the gateways themselves; see
// Config.HandleRequest.
const RequestPrefix = "$cistern/"

// Keys of control records, which are not delivered to subscribers. The record value is the reason. These
// strings are part of the on-disk format.
const (
	keyRejected = "$rejected/"  // followed by the command's topic
	keyExpired  = "$expired/"   // likewise
	keyHeldBack = "$held-back/" // likewise
	keyGap      = "$gap"        // the upstream lost or deleted commands
	keyInDoubt  = "$in-doubt"   // the site skipped commands that it may have received before
	keyRestored = "$restored"   // likewise, because its disk was restored from an old image
	keySkipped  = "$skipped"    // only advances the position
)

// Limits on a command.
const (
	maxIDBytes           = 200                              // the cistern.receipt header
	maxDeviceBytes       = 256                              // the cistern.device header; same limit as for a client ID
	maxDisplayTopicBytes = 200                              // a topic quoted in receipts and in the status
	MaxTopicBytes        = 1024                             // the table stores the topic of every command
	MaxCommandBytes      = metadata.MaxBatchBytes - 128<<10 // the whole record
)

// id returns the command's ID, which is chosen by the sender or else derived from the upstream position.
// wantsReceipts is false if the command has no cistern.receipt header.
func (c *Command) id() (id string, wantsReceipts bool) {
	id, wantsReceipts = header(&c.Record, record.HeaderReceipt)
	if id == "" || !isText(id, maxIDBytes) {
		id = fmt.Sprintf("%d-%d-%d", c.Origin.Partition, c.Origin.Next-1, c.Origin.Time) // offsets repeat if the topic is recreated
	}
	return id, wantsReceipts
}

// isText reports whether s is a valid MQTT string of at most maxBytes bytes.
func isText(s string, maxBytes int) bool {
	return len(s) <= maxBytes && utf8.ValidString(s) && !strings.Contains(s, "\x00")
}

// parsedCommand is a command that has passed validation.
type parsedCommand struct {
	headers   []batch.RecordHeader // headers for the stored record, except for the expiry
	seen      []string             // names of the reserved headers seen so far
	retain    bool
	expiry    time.Duration
	hasExpiry bool
}

// parse validates a command and applies the default expiry. An error is the reason for rejecting the command.
func (c *Command) parse(config *Config) (p parsedCommand, err error) {
	topic := record.TopicOf(&c.Record)
	site, hasSite := header(&c.Record, record.HeaderSite)
	isRequest := strings.HasPrefix(topic, RequestPrefix) && config.HandleRequest != nil
	switch size := batch.SingleRecordSize(&c.Record); {
	case c.Invalid != nil:
		return p, c.Invalid
	case !hasSite && config.Shared:
		return p, fmt.Errorf("it names no site, and several sites may read its Kafka topic: set the header %s", record.HeaderSite)
	case hasSite && site != config.Site:
		return p, fmt.Errorf("it is for the site %.50q, but was sent to the Kafka topic of %q", site, config.Site)
	case topic == "":
		return p, errors.New("it has no topic: set its key, or the header mqtt.topic")
	case !record.IsTopic(topic) || len(topic) > MaxTopicBytes:
		return p, fmt.Errorf("its topic is not valid: it must be text of at most %d bytes, without + and #", MaxTopicBytes)
	case size > MaxCommandBytes:
		return p, fmt.Errorf("it has %s bytes, but at most %s are allowed", human.Count(size), human.Count(MaxCommandBytes))
	case isRequest:
	case topic[0] == '$':
		return p, errors.New("topics that begin with $ are reserved for the gateway")
	case !config.Allows(topic):
		return p, errors.New(reasonNotAllowed)
	}
	p.headers = []batch.RecordHeader{textHeader(record.HeaderTopic, topic)}
	for _, h := range c.Headers {
		if err := p.add(h); err != nil {
			return p, fmt.Errorf("its header %.50q is %.50q: %w", h.Key, h.Value, err)
		}
	}
	if !p.hasExpiry && !p.retain && !isRequest { // an admin request carries a signed time, and must work at a site without a clock
		p.expiry = DefaultExpiry
		p.hasExpiry = true
	}
	return p, nil
}

// add validates and adds one of the command's headers. An unknown header with a reserved name is an error, so
// that a misspelled expiry is not silently ignored.
func (p *parsedCommand) add(h batch.RecordHeader) error {
	if record.IsReserved(h.Key) {
		if slices.Contains(p.seen, h.Key) {
			return errors.New("the command has this header twice")
		}
		p.seen = append(p.seen, h.Key)
	}
	switch value := string(h.Value); h.Key {
	case record.HeaderTopic, record.HeaderSite:
		return nil
	case record.HeaderReceipt:
		if !isText(value, maxIDBytes) {
			return fmt.Errorf("it must be text of at most %d bytes", maxIDBytes)
		}
		return nil
	case record.HeaderDevice:
		if value == "" || !isText(value, maxDeviceBytes) {
			return fmt.Errorf("it must be a client ID of 1 to %d bytes", maxDeviceBytes)
		}
	case record.HeaderExpiry:
		seconds, err := strconv.ParseUint(value, 10, 32)
		if err != nil || seconds == 0 {
			return errors.New(`it must be a number of seconds above 0, as text like "60"`)
		}
		p.expiry = time.Duration(seconds) * time.Second
		p.hasExpiry = true
		return nil
	case record.HeaderQoS:
		if value != "0" && value != "1" && value != "2" {
			return errors.New(`it must be "0", "1" or "2"`)
		}
	case record.HeaderRetain:
		set, err := strconv.ParseBool(value)
		if err != nil {
			return errors.New(`it must be "1" or "0"`)
		}
		if !set {
			return nil
		}
		p.retain = true
		h.Value = []byte("1")
	default:
		if record.IsReserved(strings.ToLower(h.Key)) && record.PropertyFor(h.Key) == 0 {
			return errors.New("commands have no such header; docs/guides/commands.md lists the valid ones, which are all lowercase")
		}
	}
	p.headers = append(p.headers, h)
	return nil
}

// clockTolerance is how far a command's timestamp may be ahead of the site's time and still be trusted.
const clockTolerance = time.Minute

// age returns how long ago a command was sent. If that cannot be determined, the error is the reason for
// rejecting the command.
func (c *Command) age(now time.Time) (time.Duration, error) {
	age := now.Sub(time.UnixMilli(c.Origin.Time))
	switch {
	case age >= -clockTolerance:
		return max(0, age), nil
	case !c.NotBefore.IsZero():
		return time.Since(c.NotBefore), nil
	}
	return 0, fmt.Errorf("its age is unknown, since its timestamp is %s ahead of the site's time: correct the sender's clock, "+
		"or set message.timestamp.type=LogAppendTime for the Kafka topic", human.Age(-age))
}

// displayTopic sanitizes a topic for use in receipts and the status. The topic of a rejected command may contain
// arbitrary bytes.
func displayTopic(topic string) string { return truncate(topic, maxDisplayTopicBytes) }

func truncate(text string, maxBytes int) string {
	return strings.ToValidUTF8(text[:min(len(text), maxBytes)], "?")
}
