// Package mqttsink drains to a central MQTT broker: record by record, in order, at least once. It uses
// MQTT 5, or MQTT 3.1.1 if the broker does not support MQTT 5.
//
// # The message of a record
//
// A record is published to the topic [Config.Prefix] + key. By default the key is the topic to which the
// device has published. If that is not a valid topic, the record goes to prefix + stream + "/" + partition:
// if the key is missing or empty, contains +, # or a control character, is too long, has too many levels, or
// begins with $ without a prefix. Keys that begin with cistern.status/ don't become topics, either: these have
// the reports of gateways, see [Sink.Post]. The
// payload is the value. It has the retain flag if the device set it: see [publisher.shouldRetain].
//
// In MQTT 5 the user properties have the rest of the record: its headers, cistern.time (ms since 1970),
// cistern.id (see [message.HeaderID]), and cistern.key if the topic does not contain the key. Content type,
// response topic, correlation data and payload format are those that the device sent. A value that is not a
// valid MQTT string is encoded in base64, and the name of its property ends with -base64. MQTT 3.1.1 has
// no place for any of this. The headers mqtt.topic and cistern.site are left out where the topic and the id say the same,
// and a topic alias replaces the topic if the broker allows it: see [aliases].
//
// The user property cistern.origin lets the site recognise a message that comes back. A record that was read from this
// broker is not published, and counts as drained. See "Loops" in package source.
//
// The message expiry interval is reduced by the age of the record. An expired record is sent without one, or
// the broker would delete it. Readers can detect expired records by mqtt.expiry (seconds) and cistern.time.
//
// # Bridges
//
// With [Config.Topics] the sink is a bridge (docs/bridges.md). The rules give each record its topic and QoS, from its MQTT topic and not its
// key. A record that no rule matches is quarantined. Messages have only the device's properties, and expired ones are not sent. A source may read on the
// same connection, and on a site the gateways take turns: see [Role].
//
// # At least once
//
// A record counts as drained when the broker has acknowledged it. After a lost connection the unacknowledged
// records are published again: at most [Config.Window]. Those that were on the link had not arrived, so about one round trip of
// them arrives twice. After a crash the records behind the saved cursor are published again. A clean stop repeats none, if
// the messages in flight are acknowledged within [drain.StopGrace]. A repeated record has the same cistern.id. In MQTT 3.1.1
// nothing marks it. [drain.Uplink] counts the records that this process has repeated or reordered.
//
// Within a topic records arrive in order, unless the broker rejects one and accepts the next, which was in flight. After a
// record that is sent again the later ones are repeated as well: 1 2 3 | 2 3 4, or 1 3 | 2 3 4.
// So the last value of a topic arrives last. This needs one publishing goroutine for each flow, and a broker that keeps
// the order of messages (MQTT-4.6.0-6).
//
// Unless a source shares it, each connection starts a clean session, since the log has the unacknowledged messages. QoS 2 does not
// prevent repeated records after a lost connection. It exists for subscribers that ask for QoS 2.
//
// # Refused records
//
// [answers] has the meaning of each reason code. If the broker will never take a record, it is quarantined: see
// [queue.Refused]. After a temporary refusal the record is sent again.
//
// Other failures do not show whether the record is the reason: the codes 0x80 and 0x83, a closed connection,
// and a message without an answer while others are answered. In MQTT 3.1.1 a broker can refuse a message only
// by closing the connection. [suspects] finds the reason by sending records alone:
//
//   - If two successive connections end before the same records are answered, each of these records is sent
//     alone. If the connection ends again, the record that was sent alone is the suspect.
//   - The suspect is sent several times. In between the broker has to take another record: of another flow, or
//     a later one of the same flow. If it takes none, the broker has a problem, and all records wait.
//   - After [PoisonFailures] such failures, over at least [PoisonTime], the record counts as refused.
//
// # Throughput and rate limits
//
// The number of messages in flight grows until the link is full, up to the broker's Receive Maximum and [Config.Window]:
// see [window]. A broker with a rate limit rejects messages (0x96, 0x97), ignores them, or closes the connection.
// [throttle] then estimates the limit, and paces messages below it. A broker that only delays its acknowledgments needs no
// pacing, since the window slows the sink down. drain.Uplink.Bottleneck names the limit that is in effect.
//
// # The connection
//
// All flows share one connection ([conn]). Each flow has a [queue] and a [publisher], which publishes its records in order
// and waits for the answers. At most Window messages and [WindowBytesMax] bytes are unacknowledged.
//
// Reports have a second connection, if the broker allows one.
package mqttsink
