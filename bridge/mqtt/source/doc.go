// Package source is the inbound half of a bridge: it reads messages from an external MQTT broker into the gateway's
// streams. [Source] is the main type.
//
// # Delivery guarantee
//
// The gateway acknowledges a message to the broker only after its record has been committed
// (ingest.Completion). Until then the broker keeps the message, and redelivers it after a lost connection or
// a gateway crash. Messages with QoS 1 or 2 are therefore stored at least once. Messages that were stored but
// not yet acknowledged when a connection closed are stored twice, which affects at most one window. Apart
// from these duplicates, records are in delivery order. QoS 2 offers no stronger guarantee than QoS 1 here.
//
// # Path of a message
//
//	broker ─▶ transport ─▶ window ─▶ feed ─▶ Router, Appender
//	broker ◀─ transport ◀─ window ◀─ acknowledge ◀─ ingest.Completion
//
// The transport is a connection from package client, or paho if the broker does not support MQTT 5. For a
// bridge that also sends, it is the sink's connection; see [Source.Subscriber].
//
// The transport calls a handler for each message in order of arrival, and the handler puts the message into
// the window. feed appends the messages one at a time. If the gateway rejects one (ingest.ErrFull), feed
// retries it while later messages wait in the broker's queue. acknowledge sends the acknowledgments in order
// of arrival. Each connection has its own window, since the next connection may reuse the packet IDs.
//
// # Full window
//
// Config.Window limits the number of messages in the window, and MaxWindowBytes limits their size. While the
// window is full, the handler blocks and the connection is not read. Because PINGRESP cannot be read either,
// the handler blocks for at most 10 s. After that the connection is closed without acknowledgments, and the
// source reconnects. With QoS 1 and 2, this happens only if the broker has more unacknowledged messages in
// flight than Config.Window.
//
// # Messages that are not stored
//
//   - QoS 0 messages that the gateway rejects. The broker does not redeliver them. If the disk is full, local
//     subscribers still receive them; see [Source.SetUnstored].
//   - Messages that cannot become a record, because the topic has no route or the message is too large. At QoS 1
//     and 2 they are kept for an operator, or else not acknowledged; see reject.go.
//   - Retained messages that the broker sends after SUBSCRIBE, if the site already has their value; see
//     [snapshots]. A live message with the retain flag is always stored.
//   - Messages that match no rule, such as those for a subscription from an earlier config. MQTT 5 refuses
//     them with an error code. With MQTT 3.1.1 they are kept.
//   - The site's own records, which it drained to this broker or to one that forwards them.
//
// [Status] counts all five kinds. Duplicate copies of a message caused by overlapping subscriptions are not
// stored either; see [subscription].
//
// # Loops
//
// If the site drains to an MQTT broker ([Uplink]), its records may come back through a source. With MQTT 5
// they carry a marker ([record.Origin]) that every gateway of the site recognizes, whatever the broker's
// name. MQTT 3.1.1 has no place for a marker, and identical payloads prove nothing, since devices repeat
// them. A second rule therefore works without one: a message read from the uplink's broker is never drained
// back to it. One of the site's own records is then stored twice, but it does not loop.
//
// On a shared connection, the No Local option suppresses what the sink has sent, or failing that, [echoes]
// recognizes it.
//
// A bridge on the source's broker can also bring records back, without a marker. The gateway rejects such a
// bridge; see [Source.Loops].
//
// # Broker configuration
//
// The broker can lose messages before the gateway receives them. docs/guides/bridges.md lists the broker options to
// change. Status.SessionsLost counts how often the broker has lost the session.
//
// Only one gateway may use a given client ID, because a broker closes the older of two connections with the
// same ID. Shared subscriptions ($share) are not allowed, since messages for a dead gateway would be stuck in
// its session.
package source
