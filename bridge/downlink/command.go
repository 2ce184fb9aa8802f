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

// DefaultExpiry is the expiry of a command that has none, and is not retained.
const DefaultExpiry = 24 * time.Hour

// Command is a record upstream. Its key, or its header mqtt.topic, is the MQTT topic. docs/commands.md has the other headers.
type Command struct {
	batch.Record // without Offset and Timestamp
	Origin       Origin

	// NotBefore is a time at which the upstream did not have the command yet, by this gateway's monotonic clock. It is zero if the
	// command was there when the Source connected.
	NotBefore time.Time
	// Invalid is the reason why the Source rejects the command, or nil.
	Invalid error
}

// Origin is the position of a command upstream.
type Origin struct {
	Partition int32
	Next      int64  // the offset behind the command
	Time      int64  // its timestamp, in ms since 1970
	Sum       uint64 // identifies its content, see SumOf; 0 if Next follows no known command

	// Unproven is the offset below which the site may have had commands on a disk that is gone. It is 0 from there on.
	Unproven int64 `msgpack:",omitempty"`
}

const originFormat = "%d/%d/%d/%x"

func (o Origin) header() batch.RecordHeader {
	value := fmt.Appendf(nil, originFormat, o.Partition, o.Next, o.Time, o.Sum)
	if o.Unproven != 0 {
		value = fmt.Appendf(value, "/%d", o.Unproven)
	}
	return batch.RecordHeader{Key: record.HeaderPosition, Value: value}
}

// originOf returns the origin of a record of the commands stream. ok is false for a record that the downlink has not written.
func originOf(r *batch.Record) (o Origin, ok bool) {
	text, _ := header(r, record.HeaderPosition)
	n, _ := fmt.Sscanf(text, originFormat+"/%d", &o.Partition, &o.Next, &o.Time, &o.Sum, &o.Unproven)
	return o, n >= 4
}

// SumOf returns a checksum of a record's timestamp, key, value and headers. It is never 0.
func SumOf(r *batch.Record) uint64 {
	h := fnv.New64a()
	fmt.Fprintf(h, "%d %d %s %d %s", r.Timestamp, len(r.Key), r.Key, len(r.Value), r.Value)
	for _, x := range r.Headers {
		fmt.Fprintf(h, " %q %q", x.Key, x.Value)
	}
	return max(1, h.Sum64())
}

// header returns the value of the first header with this name, or with a previous name of the same header.
func header(r *batch.Record, name string) (value string, ok bool) {
	i := slices.IndexFunc(r.Headers, func(h batch.RecordHeader) bool { return record.CurrentName(h.Key) == name })
	if i < 0 {
		return "", false
	}
	return string(r.Headers[i].Value), true
}

func textHeader(name, value string) batch.RecordHeader {
	return batch.RecordHeader{Key: name, Value: []byte(value)}
}

// RequestPrefix begins the topics of commands for the gateways themselves: see Config.Response.
const RequestPrefix = "$cistern/"

// Keys of the other records that subscribers don't get. The value is the reason. The keys are part of the on-disk format.
const (
	keyRejected = "$refused/"   // followed by the command's topic
	keyExpired  = "$expired/"   // the same
	keyHeldBack = "$held-back/" // the same
	keyGap      = "$gap"        // the upstream has lost or deleted commands
	keyUnproven = "$unproven"   // the site has passed over commands that it may have had before
	keyRestored = "$restored"   // the same, because its disk is an old image
	keySkipped  = "$skipped"    // only moves the position
)

// Limits of a command.
const (
	maxIDBytes      = 200                              // of the header cistern.receipt
	maxDeviceBytes  = 256                              // of the header cistern.device, as of a client id
	maxQuotedBytes  = 200                              // of a topic in receipts and in the status
	MaxTopicBytes   = 1024                             // the table has the topic of each command
	MaxCommandBytes = metadata.MaxBatchBytes - 128<<10 // of the record
)

// id returns the id of a command: that of its sender, or else its position upstream. wantsReceipts is false if it has no header
// cistern.receipt.
func (c *Command) id() (id string, wantsReceipts bool) {
	id, wantsReceipts = header(&c.Record, record.HeaderReceipt)
	if id == "" || !isText(id, maxIDBytes) {
		id = fmt.Sprintf("%d-%d-%d", c.Origin.Partition, c.Origin.Next-1, c.Origin.Time) // offsets repeat in a new topic
	}
	return id, wantsReceipts
}

// isText reports whether s can be a string of an MQTT packet, and is short enough.
func isText(s string, maxBytes int) bool {
	return len(s) <= maxBytes && utf8.ValidString(s) && !strings.Contains(s, "\x00")
}

// parsed is a command that may be delivered.
type parsed struct {
	headers   []batch.RecordHeader // for the record on site, without the expiry
	seen      []string             // the names of its reserved headers
	retain    bool
	expiry    time.Duration
	hasExpiry bool
}

// parse checks a command, and gives it the default expiry. The error is the reason to reject it.
func (c *Command) parse(config *Config) (p parsed, err error) {
	topic := record.TopicOf(&c.Record)
	site, hasSite := header(&c.Record, record.HeaderSite)
	isRequest := strings.HasPrefix(topic, RequestPrefix) && config.Response != nil
	switch size := batch.SingleRecordSize(&c.Record); {
	case c.Invalid != nil:
		return p, c.Invalid
	case !hasSite && config.Shared:
		return p, fmt.Errorf("it names no site, and several sites may read its Kafka topic: set the header %s", record.HeaderSite)
	case hasSite && site != config.Site:
		return p, fmt.Errorf("it is for the site %.50q, but in the Kafka topic of %q", site, config.Site)
	case topic == "":
		return p, errors.New("it has no topic: set its key, or the header mqtt.topic")
	case !record.IsTopic(topic) || len(topic) > MaxTopicBytes:
		return p, fmt.Errorf("its topic is not valid: it must be text of at most %d bytes, without + and #", MaxTopicBytes)
	case size > MaxCommandBytes:
		return p, fmt.Errorf("it has %s bytes, at most %s are allowed", human.Count(size), human.Count(MaxCommandBytes))
	case isRequest:
	case topic[0] == '$':
		return p, errors.New("topics that begin with $ are the gateway's")
	case !config.Allows(topic):
		return p, errors.New(notAllowed)
	}
	p.headers = []batch.RecordHeader{textHeader(record.HeaderTopic, topic)}
	for _, h := range c.Headers {
		if err := p.add(h); err != nil {
			return p, fmt.Errorf("its header %.50q is %.50q: %w", h.Key, h.Value, err)
		}
	}
	if !p.hasExpiry && !p.retain && !isRequest { // a request has a signed time, and must work at a site without a clock
		p.expiry, p.hasExpiry = DefaultExpiry, true
	}
	return p, nil
}

// add adds a header of the command. An unknown one with a reserved name is an error: a misspelled expiry must not be ignored.
func (p *parsed) add(h batch.RecordHeader) error {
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
			return fmt.Errorf("it must be a client id of 1 to %d bytes", maxDeviceBytes)
		}
	case record.HeaderExpiry:
		seconds, err := strconv.ParseUint(value, 10, 32)
		if err != nil || seconds == 0 {
			return errors.New(`it must be a number of seconds above 0, as text like "60"`)
		}
		p.expiry, p.hasExpiry = time.Duration(seconds)*time.Second, true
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
		p.retain, h.Value = true, []byte("1")
	default:
		if record.IsReserved(strings.ToLower(h.Key)) && record.PropertyFor(h.Key) == 0 {
			return errors.New("a command has no such header; docs/commands.md lists them, all in lower case")
		}
	}
	p.headers = append(p.headers, h)
	return nil
}

// clockTolerance is how far the timestamp of a command may be ahead of the site's time, and still count.
const clockTolerance = time.Minute

// age returns how long ago a command was sent. The error is the reason to reject a command whose age can't be known.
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

// quoted returns a topic for receipts and the status. The topic of a rejected command may have any bytes.
func quoted(topic string) string { return shortened(topic, maxQuotedBytes) }

func shortened(text string, maxBytes int) string {
	return strings.ToValidUTF8(text[:min(len(text), maxBytes)], "?")
}
