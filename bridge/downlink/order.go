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

	"cistern/bridge/mqtt/message"
	"cistern/gossip/human"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Order is a record at the centre. Its key, or its header mqtt.topic, is the MQTT topic. docs/orders.md has the other headers.
type Order struct {
	batch.Record // without Offset and Timestamp
	Origin       Origin

	// Received is the time at which the header mqtt.expiry began to count, by this gateway's monotonic clock. If it is zero,
	// the expiry counts from Origin.Time.
	Received time.Time
	// Refusal is the reason why the Source refuses the order, or nil.
	Refusal error
}

// Origin is the place of an order at the centre.
type Origin struct {
	Partition int32  // -1 at an MQTT broker
	Next      int64  // the offset behind the order
	Time      int64  // its timestamp, in ms since 1970
	Sum       uint64 // identifies its content, see SumOf; 0 if Next follows no known order
}

const originFormat = "%d/%d/%d/%x"

func (o Origin) header() batch.RecordHeader {
	return batch.RecordHeader{Key: message.HeaderOrder, Value: fmt.Appendf(nil, originFormat, o.Partition, o.Next, o.Time, o.Sum)}
}

// originOf returns the origin of a record of the orders stream. ok is false for a record that the downlink has not written.
func originOf(r *batch.Record) (o Origin, ok bool) {
	text, _ := header(r, message.HeaderOrder)
	_, err := fmt.Sscanf(text, originFormat, &o.Partition, &o.Next, &o.Time, &o.Sum)
	return o, err == nil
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

// header returns the value of the first header with this name.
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

// RequestPrefix begins the topics of orders for the gateways themselves: see Config.Answer.
const RequestPrefix = "$cistern/"

// Keys of the other records that subscribers don't get. The value is the reason.
const (
	keyRefused = "$refused/" // followed by the order's topic
	keyExpired = "$expired/" // the same
	keyGap     = "$gap"      // the centre has lost or deleted orders
	keySkipped = "$skipped"  // only moves the position
)

// Limits of an order.
const (
	idBytesMax    = 200 // of the headers cistern.receipt and cistern.device
	quotedMax     = 200 // bytes of a topic in receipts and in the status
	orderBytesMax = metadata.BatchBytesMax - 128<<10
)

// isForOtherSite reports whether the header cistern.site of an order names another site.
func isForOtherSite(r *batch.Record, site string) bool {
	name, ok := header(r, message.HeaderSite)
	return ok && name != site
}

// receiptHeaders returns the headers by which the site writes the receipts of an order. An order without a usable id gets its
// place at the centre as one.
func (o *Order) receiptHeaders() []batch.RecordHeader {
	id, isWanted := header(&o.Record, message.HeaderReceipt)
	if !isWanted {
		return nil
	}
	if id == "" || !isID(id) {
		id = fmt.Sprintf("%d-%d", o.Origin.Partition, o.Origin.Next-1)
	}
	headers := []batch.RecordHeader{textHeader(message.HeaderReceipt, id)}
	if device, _ := header(&o.Record, message.HeaderDevice); device != "" && isID(device) {
		headers = append(headers, textHeader(message.HeaderDevice, device))
	}
	return headers
}

func isID(s string) bool { return len(s) <= idBytesMax && utf8.ValidString(s) }

// parsed is an order that may be delivered.
type parsed struct {
	headers   []batch.RecordHeader // for the record on site, without the expiry
	expiry    time.Duration
	hasExpiry bool
}

// parse checks an order. The error is the reason to refuse it.
func (o *Order) parse(c *Config) (p parsed, err error) {
	topic := message.TopicOf(&o.Record)
	switch size := batch.SizeAlone(&o.Record); {
	case o.Refusal != nil:
		return p, o.Refusal
	case topic == "":
		return p, errors.New("it has no topic: set its key, or the header mqtt.topic")
	case !message.IsTopic(topic):
		return p, errors.New("its topic is not valid: it must be text without + and #")
	case size > orderBytesMax:
		return p, fmt.Errorf("it has %s bytes, at most %s are allowed", human.Count(size), human.Count(orderBytesMax))
	case strings.HasPrefix(topic, RequestPrefix) && c.Answer != nil:
	case topic[0] == '$':
		return p, errors.New("topics that begin with $ are the gateway's")
	case !c.Allows(topic):
		return p, errors.New("its topic matches no filter of allow in [downlink]")
	}
	p.headers = []batch.RecordHeader{textHeader(message.HeaderTopic, topic)}
	for _, h := range o.Headers {
		if err := p.add(h); err != nil {
			return p, fmt.Errorf("its header %.50q is %.50q: %w", h.Key, h.Value, err)
		}
	}
	return p, nil
}

// add adds a header of the order. An unknown one with a reserved name is an error: a misspelt expiry must not be ignored.
func (p *parsed) add(h batch.RecordHeader) error {
	switch value := string(h.Value); h.Key {
	case message.HeaderTopic, message.HeaderSite:
		return nil
	case message.HeaderReceipt, message.HeaderDevice:
		if !isID(value) {
			return fmt.Errorf("it must be text of at most %d bytes", idBytesMax)
		}
		return nil
	case message.HeaderExpiry:
		seconds, err := strconv.ParseUint(value, 10, 32)
		if err != nil || p.hasExpiry {
			return errors.New(`it must be one number of seconds, as text like "60"`)
		}
		p.expiry, p.hasExpiry = time.Duration(seconds)*time.Second, true
		return nil
	case message.HeaderQoS:
		if value != "0" && value != "1" && value != "2" {
			return errors.New(`it must be "0", "1" or "2"`)
		}
	case message.HeaderRetain:
		isSet, err := strconv.ParseBool(value)
		if err != nil {
			return errors.New(`it must be "1" or "0"`)
		}
		if !isSet {
			return nil
		}
		h.Value = []byte("1")
	default:
		if message.IsReserved(h.Key) && message.PropertyOf(h.Key) == 0 {
			return errors.New("an order has no such header; docs/orders.md lists them")
		}
	}
	p.headers = append(p.headers, h)
	return nil
}

// expiresAt returns the end of an order with this expiry. The clock of its sender may be ahead, but never adds to the expiry.
func (o *Order) expiresAt(expiry time.Duration, now time.Time) time.Time {
	age := now.Sub(time.UnixMilli(o.Origin.Time))
	if !o.Received.IsZero() {
		age = time.Since(o.Received)
	}
	return now.Add(expiry - max(0, age))
}

// expiryOf returns the end of a record of the orders stream, in ms since 1970, or 0 if it has no expiry.
func expiryOf(r *batch.Record) int64 {
	text, _ := header(r, message.HeaderExpiry)
	seconds, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0
	}
	return r.Timestamp + seconds*1000
}

// quoted returns a topic for receipts and the status. The topic of a refused order may have any bytes.
func quoted(topic string) string {
	return strings.ToValidUTF8(topic[:min(len(topic), quotedMax)], "?")
}
