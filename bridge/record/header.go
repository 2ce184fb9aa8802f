package record

import (
	"bytes"
	"slices"
	"strings"
	"unicode/utf8"
	"unsafe"

	"cistern/bridge/mqtt/packet"
	"cistern/segstore/batch"
)

// All record headers that Cistern sets are declared here. A new one also needs a row in docs/records.md.

// Headers that Mapper sets. A header with its default value is left out.
const (
	HeaderQoS             = "mqtt.qos"    // when not 1
	HeaderRetain          = "mqtt.retain" // "1" when set
	headerDup             = "mqtt.dup"    // "1" when set
	HeaderTopic           = "mqtt.topic"  // may be left out if the key is the topic
	HeaderClient          = "mqtt.client" // for No Local, QoS 2, and messages that were refused
	headerID              = "mqtt.id"     // packet id and number of a QoS 2 message, see Numbered
	headerPayloadFormat   = "mqtt.payload-format"
	headerResponseTopic   = "mqtt.response-topic"
	headerCorrelationData = "mqtt.correlation-data"
	HeaderExpiry          = "mqtt.expiry" // seconds
	headerContentType     = "content-type"
	HeaderRefused         = "cistern.refused" // why the message was refused; only refused messages have this and cistern.size
	headerUser            = "cistern.user"    // of a refused message; the holder of a retained one
	headerAddress         = "cistern.address" // the same
	headerSize            = "cistern.size"    // of the whole payload, in bytes
	HeaderSite            = "cistern.site"
	headerClock           = batch.HeaderClock // always the last header: see batch.Record.ClockMark
)

// Headers that other packages add.
const (
	HeaderSource   = "cistern.source"   // URL of the centre's broker, if the record was read from it and is not to go back
	HeaderSnapshot = "cistern.snapshot" // "1": an external broker had retained the message before the gateway subscribed, so its age is unknown
	HeaderImported = "cistern.imported" // origin of an imported record: site/stream/partition/offset/exporting gateway
	HeaderReplayed = "cistern.replayed" // id of the replay that sent the record upstream again
	HeaderID       = "cistern.id"       // site/stream/partition/flow/leader epoch/offset; the same if the drain repeats the record
	HeaderTime     = "cistern.time"     // when the record was stored, in ms since 1970
)

// Headers of commands from upstream: see package downlink.
const (
	HeaderReceipt = "cistern.receipt" // the sender's id for the command; it asks for receipts, which have this header too
	HeaderDevice  = "cistern.device"  // see Command.Device

	// Only the site sets these.
	HeaderCommand = "cistern.command" // the command's id; MQTT 5 subscribers get it as a user property
	HeaderAfter   = "cistern.after"   // see Command.After
	HeaderOrder   = "cistern.order"   // the command's position upstream
)

// User properties of messages to an MQTT centre, beside the headers.
const (
	PropertyKey    = "cistern.key"    // the record's key, if the topic does not contain it
	propertyOrigin = "cistern.origin" // the mark of an Origin
)

// propertyHeaders are the headers that stand for a property of a PUBLISH.
var propertyHeaders = map[string]packet.Property{
	headerContentType: packet.ContentType, headerResponseTopic: packet.ResponseTopic, headerCorrelationData: packet.CorrelationData,
	headerPayloadFormat: packet.PayloadFormatIndicator, HeaderExpiry: packet.MessageExpiryInterval,
}

// PropertyOf returns the property of a PUBLISH that a record's header stands for, or 0.
func PropertyOf(header string) packet.Property { return propertyHeaders[header] }

// TopicOf returns the topic to which a record was published: the header mqtt.topic, or the key if
// there is none.
func TopicOf(r *batch.Record) string { return string(TopicBytes(r)) }

// TopicBytes is TopicOf without a copy: the result is valid as long as the record's memory.
func TopicBytes(r *batch.Record) []byte {
	if topic := header(r, HeaderTopic); topic != nil {
		return topic
	}
	return r.Key
}

// IsTopic reports whether topic can be the topic of a PUBLISH. Keys of records from Kafka clients have any bytes. A
// subscriber would close its connection after an invalid one.
func IsTopic(topic string) bool { return packet.ValidTopic(topic) && utf8.ValidString(topic) }

// isText reports whether b can be a string in an MQTT packet.
func isText(b []byte) bool { return utf8.Valid(b) && bytes.IndexByte(b, 0) < 0 }

// IsRetained reports whether a record was published with the retain flag.
func IsRetained(r *batch.Record) bool { return header(r, HeaderRetain) != nil }

// IsCopy reports whether a record was imported or replayed. It repeats a message of the past, so it must not reach subscribers
// or change a retained message: a device would execute an old command. A message keeps these headers when it passes through MQTT
// to another gateway. So any MQTT client can set them, which only keeps its own message from subscribers.
func IsCopy(r *batch.Record) bool {
	return slices.ContainsFunc(r.Headers, func(h batch.RecordHeader) bool { return isCopyMark(h.Key) })
}

func isCopyMark(name string) bool { return name == HeaderImported || name == HeaderReplayed }

// IsUnconfirmed reports whether a record was published at QoS 0.
func IsUnconfirmed(r *batch.Record) bool { return string(header(r, HeaderQoS)) == "0" }

// header returns the value of the first header with this name, or nil.
func header(r *batch.Record, name string) []byte {
	for i := range r.Headers {
		if r.Headers[i].Key == name {
			return r.Headers[i].Value
		}
	}
	return nil
}

// IsReserved reports whether only Cistern may set a header. User properties of that name are
// dropped, except for the marks of a copy: see IsCopy.
func IsReserved(name string) bool {
	return strings.HasPrefix(name, "mqtt.") || strings.HasPrefix(name, "cistern.")
}

// IsGatewayHeader reports whether a header is a statement of the gateway about a record, such as its client, its site or its
// id. The other reserved headers are the topic, flags and properties, which the publisher chooses. site is this site's name.
// The header with that name is true for each record here, and so does not count.
func IsGatewayHeader(h *batch.RecordHeader, site string) bool {
	switch h.Key {
	case HeaderTopic, HeaderQoS, HeaderRetain, headerDup:
		return false
	case HeaderSite:
		return string(h.Value) != site
	}
	return IsReserved(h.Key) && PropertyOf(h.Key) == 0
}

// UnsafeString and UnsafeBytes convert between strings and bytes without a copy. The result is
// valid until the argument's memory is changed.
func UnsafeString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }
func UnsafeBytes(s string) []byte  { return unsafe.Slice(unsafe.StringData(s), len(s)) }
