// Package mqtt is the gateway's MQTT server, for the versions 3.1, 3.1.1 and 5.0. Devices publish their messages here.
//
//	A PUBACK (QoS 1) or PUBREC (QoS 2) leaves after the record is committed, never before.
//
// Begin with [Server], then read conn.serve, which handles the packets of one client.
//
// # The way of a message
//
// The connection's goroutine reads a PUBLISH, finds its [record.Route], makes a record, adds an entry to the client's [AckQueue],
// and passes the record to the [Appender], which copies it and returns. When the record is committed, the Appender calls
// Complete for it. After all records of a commit it calls Flush once. So the acks of a commit leave in one write, in the
// order of the client's PUBLISHes.
//
// A message that can never be stored is stored in another stream with the reason, and then confirmed: see refuse.go. A
// message that can't be stored now gets no ack. Its connection ends soon, so that the client sends it again: see
// conn.deferAck. If the reason is a full disk, subscribers get the message all the same: see unstored.go.
//
// A QoS 2 message of a client with a session is stored once, also if the client continues at another gateway: see
// incoming.go. Such a client also gets each QoS 2 message once: see outgoing.go.
//
// # Access
//
// A listener can use TLS and WebSocket: see listener.open. The user of a client comes from its password or its
// certificate. [auth.Access] decides which topics the user may publish to and receive. Client ids are scoped by user, so no
// user can end, read or block the session of another: see clientid.go. A connection ends when
// its user, password or certificate is no longer valid: see [auth.Login].
//
// # Problems
//
// A small table for the gateway's status lists refused clients and refused messages: see [problem.Problem].
//
// # Goroutines
//
//	accept      one for each listener; it continues after errors of Accept
//	workers     a few for all connections with new bytes: read, decode and append; one more for each busy or slow client
//	idle        one for all idle connections: answers their pings
//	writers     as many as processors, while there is output
//	write       one for each client that reads slowly
//	tail        one for each partition that has subscribers
//
// The type conn says which goroutine or lock owns each field. end.go has the steps in which a connection ends.
//
// # Subscribers
//
// Subscribers get committed records: see the package fanout. A slow subscriber reads records from flash later, and does
// not delay publishers. A session that continues gets its unfinished deliveries first. Subscribers share large messages: see
// large.go. Timeouts count from the last progress: see conn.noteProgress and the package progress.
//
// # Limits
//
// [Limits] bounds the memory of each client. It also bounds the memory of all clients together for read buffers, delivery
// queues, subscriptions and topic aliases. An idle connection has neither buffers nor a goroutine, and the poller of the Go
// runtime does not know it: see tcp_linux.go.
//
// When all clients together reach a limit, the server closes a connection of the user that has the most. Connections
// that have not logged in are counted by address: see admit.go.
//
// # Elsewhere
//
// Shared subscriptions: see the package fanout. Retained messages: see the package retained. Topics under $SYS: see
// systopics.go. Commands from upstream: see commands.go and the package downlink.
package mqtt
