// Package source reads messages from an external MQTT broker into the gateway's streams. Begin with [Source].
//
// # Delivery guarantee
//
// The gateway acknowledges a message to the broker only when its record is committed (ingest.Completion).
// Until then the broker keeps the message, and sends it again after a lost connection or a crash of the
// gateway. So a message with QoS 1 or 2 is stored at least once. Messages that were stored but not
// acknowledged when a connection ended are stored twice: at most one window. Apart from these duplicates,
// records are in the order of delivery. QoS 2 is no better than QoS 1 here.
//
// # Path of a message
//
//	broker ─▶ transport ─▶ window ─▶ feed ─▶ Router, Appender
//	broker ◀─ transport ◀─ window ◀─ acknowledge ◀─ ingest.Completion
//
// The transport is a connection of package client, or paho if the broker lacks MQTT 5. For a bridge it is the connection of
// the uplink: see [NewShared].
//
// The transport calls a handler for each message, in order of arrival, which puts the message into the window. feed
// appends one message after the other. If the gateway refuses one (ingest.ErrFull), feed retries it, and
// later messages wait in the broker's queue. acknowledge sends the acknowledgements in order of arrival. Each
// connection has its own window, since the next one may use the packet ids again.
//
// # A full window
//
// Config.Window limits the messages in the window, and WindowBytesMax their bytes. If the
// window is full, the handler waits, and the connection is not read. Then PINGRESP
// can't be read either, so the handler waits for at most 10 s. After that the
// connection ends without acknowledgements, and the source connects again. With QoS 1 and
// 2 this happens only if the broker sends more unacknowledged messages than Config.Window.
//
// # Messages that are not stored
//
//   - QoS 0 messages that the gateway refuses. The broker does not send them again. If the disk is full, subscribers
//     on site still get them: see [Source.SetUnstored].
//   - Messages that can't become a record: the topic begins with $, or the message is larger than a batch. They are
//     acknowledged, so that the next ones can follow.
//   - Retained messages that the broker sends after SUBSCRIBE, if the site has their value: see [snapshots]. A live message
//     with the retain flag is stored.
//   - The site's own records, which it has drained to this broker or to one that passes them on.
//
// [Status] counts all four. Further copies of a message for overlapping subscriptions are not stored either: see [subscription].
//
// # Loops
//
// If the site drains to an MQTT broker ([Uplink]), its records may come back. With MQTT 5 they have a mark
// (message.Origin), which all gateways of the site recognise, whatever name the broker has. MQTT 3.1.1 has no place for a
// mark, and equal payloads prove nothing, since devices repeat them. So a second rule needs no mark: a message of the
// uplink's broker is not drained back to it. Then an own record is stored twice, but it does not circle.
//
// On the connection of the uplink, No Local keeps them away, or else [echoes] recognizes them.
//
// A bridge of the source's broker also brings records back, without a mark. The gateway refuses it: see [Source.Loops].
//
// # Settings of the broker
//
// The broker can lose messages before the gateway gets them. docs/devices.md has the settings to
// change. If the broker has lost the session, Status.SessionsLost counts this.
//
// Only one gateway may use a client id: a broker closes the older of two connections with the same one.
// Shared subscriptions ($share) are not allowed, since messages for a dead gateway would wait in its session.
package source
