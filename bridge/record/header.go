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

// All record headers that Cistern sets are declared here. Their names are part of the record format. When
// adding one, also add a row to docs/reference/records.md.

// Headers that Mapper sets. A header is omitted if it has its default value.
const (
	HeaderQoS             = "mqtt.qos"         // when not 1
	HeaderRetain          = batch.HeaderRetain // "1" when set
	headerDup             = "mqtt.dup"         // "1" when set
	HeaderTopic           = "mqtt.topic"       // may be omitted if the key is the topic
	HeaderClient          = "mqtt.client"      // for No Local, QoS 2 and rejected messages; see also Route.AddsClient
	headerID              = "mqtt.id"          // packet ID and sequence number of a QoS 2 message; see Numbered
	headerPayloadFormat   = "mqtt.payload-format"
	headerResponseTopic   = "mqtt.response-topic"
	headerCorrelationData = "mqtt.correlation-data"
	HeaderExpiry          = "mqtt.expiry" // seconds
	headerContentType     = "content-type"
	HeaderUser            = "cistern.user"    // the verified user of a rejected or retained message; see also Route.AddsUser
	headerAddress         = "cistern.address" // the sender of a rejected message, or the principal of a retained one
	HeaderSite            = "cistern.site"
	headerClock           = batch.HeaderClock // always the last header; see batch.Record.ClockMark
)

// Headers that a rejected message has only while it is kept; see [Rejection].
const (
	HeaderRejected = "cistern.rejected" // the reason
	headerSize     = "cistern.size"     // size of the payload as it was published; only in messages that 0.10.0 has kept
	headerACL      = "cistern.acl"      // Rejection.ACL
	headerACLUser  = "cistern.acl-user" // Rejection.ACLUser, unless cistern.user says the same
	HeaderKeptID   = "cistern.kept"     // identifies a message that was copied from another log; see agent/kept
)

// Headers that other packages add.
const (
	HeaderSource   = "cistern.source"   // URL of the upstream broker, if the record was read from it and must not be sent back
	HeaderBridge   = "cistern.bridge"   // name of the bridge that brought the message in, and does not send it back
	HeaderSnapshot = "cistern.snapshot" // "1" if an external broker retained the message before the gateway subscribed, so its age is unknown
	HeaderReplayed = "cistern.replayed" // ID of the replay that resent the record upstream, or of the retry that admitted it late
	HeaderID       = "cistern.id"       // log, branch and offset; see id.go
	HeaderTime     = "cistern.time"     // the timestamp that the upstream may not have kept, in Unix milliseconds
	HeaderArrival  = "cistern.arrival"  // when the record was stored, in Unix milliseconds, if its stream takes the time from the payload

	HeaderUncorrected = "cistern.uncorrected" // "1" if the record has cistern.clock, and its true time was unknown when it was drained
)

// Headers of commands from the upstream; see package downlink.
const (
	HeaderReceipt = "cistern.receipt" // the sender's ID for the command; requests delivery receipts, which carry this header too
	HeaderDevice  = "cistern.device"  // see Command.Device

	// Only the site sets these.
	HeaderCommand  = "cistern.command"  // the command's ID; MQTT 5 subscribers receive it as a user property
	HeaderAfter    = "cistern.after"    // see Command.After
	HeaderPosition = "cistern.position" // the command's position upstream
)

// User properties that are added, besides the headers, to messages sent to an MQTT upstream.
const (
	PropertyKey    = "cistern.key"    // the record's key, if the topic does not contain it
	propertyOrigin = "cistern.origin" // the marker of an Origin
)

// propertyHeaders maps headers to the PUBLISH properties that they represent.
var propertyHeaders = map[string]packet.Property{
	headerContentType: packet.ContentType, headerResponseTopic: packet.ResponseTopic, headerCorrelationData: packet.CorrelationData,
	headerPayloadFormat: packet.PayloadFormatIndicator, HeaderExpiry: packet.MessageExpiryInterval,
}

// PropertyFor returns the PUBLISH property that a record header represents, or 0 if there is none.
func PropertyFor(header string) packet.Property { return propertyHeaders[header] }

// TopicOf returns the topic to which a record was published: its mqtt.topic header, or its key if that header
// is missing.
func TopicOf(r *batch.Record) string { return string(TopicBytes(r)) }

// TopicBytes is like TopicOf, but does not copy. The result aliases the record's memory.
func TopicBytes(r *batch.Record) []byte {
	if topic := header(r, HeaderTopic); topic != nil {
		return topic
	}
	return r.Key
}

// RawTopic is like TopicBytes, for a record that is still encoded.
func RawTopic(r *batch.Raw) []byte {
	if topic, _ := r.Header(HeaderTopic); topic != nil {
		return topic
	}
	key, _ := r.Fields()
	return key
}

// MatchesTopic reports whether a record's topic matches an MQTT topic filter. An empty filter matches every record.
func MatchesTopic(r *batch.Raw, filter string) bool {
	return filter == "" || packet.Match(filter, RawTopic(r))
}

// IsTopic reports whether topic is valid in a PUBLISH. Keys of records from Kafka clients can contain
// arbitrary bytes, and a subscriber would close its connection on receiving an invalid topic.
func IsTopic(topic string) bool { return packet.ValidTopic(topic) && utf8.ValidString(topic) }

// isText reports whether b is valid as a string in an MQTT packet.
func isText(b []byte) bool { return utf8.Valid(b) && bytes.IndexByte(b, 0) < 0 }

// IsFromMQTT reports whether a record has a header that gateways add to MQTT messages.
func IsFromMQTT(r *batch.Record) bool {
	return header(r, HeaderTopic) != nil || header(r, HeaderSite) != nil
}

// IsCopy reports whether a record was replayed. Such a record repeats a past message, so it must
// not reach subscribers or change a retained message, or a device might execute an old command.
func IsCopy(r *batch.Record) bool {
	return slices.ContainsFunc(r.Headers, func(h batch.RecordHeader) bool { return h.Key == HeaderReplayed })
}

// IsQoS0 reports whether a record was published at QoS 0.
func IsQoS0(r *batch.Record) bool { return string(header(r, HeaderQoS)) == "0" }

// QoS returns the QoS at which a record was published.
func QoS(r *batch.Record) byte {
	if value := header(r, HeaderQoS); len(value) == 1 {
		return min(2, value[0]-'0')
	}
	return 1
}

// IsResend reports whether a record's PUBLISH had the DUP flag.
func IsResend(r *batch.Record) bool { return header(r, headerDup) != nil }

// header returns the value of the first header with this name, or nil.
func header(r *batch.Record, name string) []byte {
	for i := range r.Headers {
		if r.Headers[i].Key == name {
			return r.Headers[i].Value
		}
	}
	return nil
}

// IsReserved reports whether a header name is reserved for Cistern. User properties with such names are
// dropped; but see [Options.MayBeCopy].
func IsReserved(name string) bool {
	return strings.HasPrefix(name, "mqtt.") || strings.HasPrefix(name, "cistern.")
}

// NamesDevice reports whether a header holds a client ID, a user name or a client's address.
func NamesDevice(name string) bool {
	switch name {
	case HeaderClient, HeaderUser, headerAddress, headerACLUser, HeaderDevice:
		return true
	}
	return false
}

// IsGatewayHeader reports whether a header is something that the gateway asserts about a record, such as its
// client, site or ID. The other reserved headers hold the topic, flags and properties, which the publisher
// chooses. site is this site's name. A site header with that value is true of every local record, so it does
// not count.
func IsGatewayHeader(h *batch.RecordHeader, site string) bool {
	switch h.Key {
	case HeaderTopic, HeaderQoS, HeaderRetain, headerDup:
		return false
	case HeaderSite:
		return string(h.Value) != site
	}
	return IsReserved(h.Key) && PropertyFor(h.Key) == 0
}

// UnsafeString and UnsafeBytes convert between strings and bytes without copying. The result is valid only
// until the argument's memory is modified.
func UnsafeString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }
func UnsafeBytes(s string) []byte  { return unsafe.Slice(unsafe.StringData(s), len(s)) }

// IsPublished reports whether subscribers may receive a record. It must be an original (see IsCopy), and have
// a topic that a client could have published to. topic must be TopicOf(r).
func IsPublished(r *batch.Record, topic string) bool {
	return IsTopic(topic) && topic[0] != '$' && !IsCopy(r)
}
