// Package mqttsink drains records to an upstream MQTT broker, one message per record, in order and at least
// once. It uses MQTT 5, and falls back to MQTT 3.1.1 if the broker does not support it.
//
// # Mapping records to messages
//
// A record is published to the topic [Config.Prefix] + key. By default the key is the topic that the device
// published to. If the result is not a valid topic, the record goes to prefix + stream + "/" + partition
// instead. That happens if the key is missing or empty, contains +, # or a control character, is too long,
// has too many levels, or starts with $ and there is no prefix. Keys that start with cistern.status/ are not
// used as topics either, because those topics carry the gateways' reports; see [Sink.Post]. The payload is
// the record's value. The message has the retain flag if the device set it; see [publisher.shouldRetain].
//
// With MQTT 5, user properties carry the rest of the record: its headers, cistern.time (Unix milliseconds),
// cistern.id (see [record.HeaderID]), and cistern.key if the topic does not contain the key. Content type,
// response topic, correlation data and payload format are the ones that the device sent. A value that is not
// a valid MQTT string is base64-encoded, and -base64 is appended to the name of its property. MQTT 3.1.1
// can't carry any of this. The mqtt.topic and cistern.site headers are omitted when the topic and the ID
// already convey them, and the topic is replaced with a topic alias if the broker allows it; see [aliases].
//
// The cistern.origin user property lets the site recognize a message that loops back to it. A record that was
// read from this same broker is not published, but counts as drained. See "Loops" in package source.
//
// The message expiry interval is reduced by the age of the record. An expired record is sent without an
// interval, because the broker would otherwise delete it. Subscribers can detect expired records from
// mqtt.expiry (in seconds) and cistern.time.
//
// # Bridges
//
// A [Bridge] (docs/guides/bridges.md) uses a sink's connection and publishers, but no drain. It reads each partition
// itself, at a [Position] that does not hold back retention; see [logReader]. Topic rules determine
// whether a record is sent, and its topic and QoS. Messages carry only the device's properties. Expired ones are not
// sent, and rejected ones are reported and dropped. A source may read on the same connection.
//
// As in Mosquitto, QoS 0 messages don't wait for a connection, and with a clean session none do. No clock is needed
// to tell: each connection notes the log end offsets, and such messages below them are dropped. So are QoS 0
// messages that an outage in the site has delayed, unless they are retained.
//
// # At-least-once delivery
//
// A record counts as drained once the broker has acknowledged it. After a connection is lost, the
// unacknowledged records are published again; there are at most [Config.Window] of them. Those that were
// still on the link never arrived, so about one round trip's worth arrives twice. After a crash, the records
// past the saved cursor are published again. A clean shutdown causes no duplicates, provided that the
// messages in flight are acknowledged within [drain.StopGrace]. A duplicate has the same cistern.id as the
// original; with MQTT 3.1.1, nothing identifies it. [drain.Uplink] counts the records that this process has
// duplicated or reordered.
//
// Records arrive in order within a topic, unless the broker rejects one and accepts the next, which was
// already in flight. When a record is resent, all the records that follow it are resent too, so the broker
// sees 1 2 3 | 2 3 4, or 1 3 | 2 3 4. The latest value of a topic therefore always arrives last. This relies
// on a single publishing goroutine per flow, and on a broker that preserves message order (MQTT-4.6.0-6).
//
// Each connection starts a clean session, unless a source shares it, because the unacknowledged messages are
// in the log anyway. QoS 2 does not prevent duplicates after a lost connection; it is offered for subscribers
// that ask for QoS 2.
//
// # Rejected records
//
// [reasonCodes] lists the meaning of each reason code. A record that the broker will never accept goes to the
// dead-letter queue; see [queue.Rejected]. After a temporary rejection, the record is resent.
//
// Some failures do not reveal whether the record is to blame: reason codes 0x80 and 0x83, a closed
// connection, and a message that gets no response while others do. With MQTT 3.1.1, closing the connection is
// the broker's only way to reject a message. [suspects] finds the cause by sending records in isolation:
//
//   - If two consecutive connections close before the same records get a response, each of those records is
//     sent on its own. If the connection closes again, the record that was in flight becomes the suspect.
//   - The suspect is sent several times. Between attempts, the broker has to accept another record, either
//     from another flow or a later one from the same flow. If it accepts none, the problem is with the
//     broker, and all records wait.
//   - After [PoisonFailures] such failures over at least [PoisonTime], the record counts as rejected.
//
// # Refused topics
//
// A wrong rule or ACL makes a broker refuse thousands of records, which can't each take that long. So [refusals]
// remembers the topics that have failed, and probes prefer the others. Once one record has been rejected in this way:
//
//   - A record on a topic that the broker has never accepted is rejected at the topic's second failure, if the broker
//     has accepted another record since the first. The topic's next records are rejected at their first failure.
//     So is one on a new topic among refused siblings. All need a broker that has accepted a record within [PoisonTime].
//   - After several rejections in a row, a bridge gives up the topic, and drops its messages without sending them. It
//     tries one now and then. The upstream's records are always tried.
//
// No topic is given up untried, however much it resembles others, because an ACL may allow any of them. For QoS 0,
// see [qos0Checks].
//
// # Throughput and rate limits
//
// The number of messages in flight grows until the link is saturated, up to the broker's Receive Maximum and
// [Config.Window]; see [window]. A broker with a rate limit rejects messages (0x96, 0x97), ignores them, or
// closes the connection. [throttle] then estimates the limit and paces messages to stay below it. A broker
// that merely delays its acknowledgments needs no pacing, because the window already slows the sink down.
// drain.Uplink.Bottleneck reports which limit is in effect.
//
// # The connection
//
// All flows share one connection ([conn]). Each flow has a [queue] and a [publisher], which publishes the
// flow's records in order and waits for the responses. At most Window messages and [MaxWindowBytes] bytes are
// unacknowledged at a time.
//
// Reports use a second connection if the broker allows one.
package mqttsink
