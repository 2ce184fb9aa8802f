// Package mqtt implements the gateway's MQTT broker, to which devices publish their messages. It supports
// MQTT 3.1, 3.1.1 and 5.0, and makes one central guarantee:
//
//	A PUBACK (QoS 1) or PUBREC (QoS 2) is sent only after the record has been committed.
//
// Start reading at [Server], then go on to conn.serve, which handles the packets of one client.
//
// # Life of a message
//
// publish.go follows a PUBLISH to the [Appender], to its acknowledgment and to the subscribers, and says what
// happens to a message that is not stored.
//
// For a client with a session, QoS 2 is exactly-once in both directions, even if the client resumes on
// another gateway; see incoming.go and outgoing.go.
//
// # Access control
//
// A listener can use TLS and WebSocket; see listener.open. A client authenticates with a password or a
// certificate, and [auth.Access] determines which topics its user may publish to and receive. Client IDs are
// scoped by user, so no user can end, read or block another user's session; see clientid.go. A connection is
// closed when its user, password or certificate stops being valid; see [auth.Credentials]. An unverified user
// name gets none of that user's sessions, client IDs or quota; see owner.go.
//
// # Problems
//
// Rejected clients and rejected messages are tracked in a small table that appears in the gateway's status;
// see [problem.Problem].
//
// # Goroutines
//
//	accept      one per listener; keeps running when Accept fails
//	workers     a few that read, decode and append for all connections, plus one per busy or slow client
//	idle        one for all idle connections; responds to their pings
//	writers     up to one per CPU, while there is output
//	write       one per client that reads slowly
//	tail        one per partition that has subscribers
//
// The conn type documents which goroutine or lock owns each field. end.go describes how a connection is torn
// down.
//
// # Subscribers
//
// Subscribers receive messages live or from the log; see publish.go and package fanout. A slow subscriber catches up from disk and does
// not delay publishers. A resumed session receives its unfinished deliveries first. Large messages are shared
// between subscribers; see large.go. Timeouts are measured from the most recent progress; see
// conn.updateProgress and package progress.
//
// # Limits
//
// [Limits] bounds the memory of each client, as well as the total that all clients use for read buffers,
// delivery queues, subscriptions and topic aliases. An idle connection has no buffers and no goroutine, and
// is not registered with the Go runtime's poller; idle_linux.go says why. If many connections have input, they
// take turns; see turns.go.
//
// When a shared limit is reached, the server closes a connection of the user that is using the most.
// Unauthenticated connections are counted by address; see admit.go.
//
// # See also
//
// Shared subscriptions are implemented in package fanout, and retained messages in package retained. For the
// $SYS topics, see systopics.go. For commands from the upstream, see commands.go and package downlink.
package mqtt
