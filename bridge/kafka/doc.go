// Package kafka implements the Kafka wire protocol. It provides a [Client] for the requests that the drain
// needs, and a [Server] that is used for replication (package peer) and for local Kafka clients (package
// broker).
//
// The drain has two requirements that existing Kafka clients don't meet. It sends stored batches byte for
// byte, with a producer ID and sequence number that it chooses itself. It also keeps up to five batches per
// partition in flight on one connection, in a known order. A [Conn] is therefore a simple pipeline, built on
// package rpc:
//
//	         Start ──▶ encode ──▶ write ──▶ │ broker
//	caller     │          (one lock: order of Start = order on the wire)
//	           └──▶ pending: FIFO of {correlation ID, deadline, size limit}
//	                   ▲
//	reader ────────────┘ ◀── size checked before allocation ◀── │ broker
//	   └──▶ done(response, err), exactly once, in the order of Start
//
// The connection is closed if a response does not arrive within the request timeout, or if it is out of
// order, too large or malformed. All pending requests then fail.
//
// A [Client] discovers the brokers of a cluster and keeps one control connection to each broker that it uses.
// [Client.Connect] opens additional connections for Produce. The client uses the request versions of Kafka
// 2.8, which all later releases up to 4.x support, and falls back to older versions if a broker offers only
// those.
//
// A [Server] reads each connection's requests sequentially. Handlers may respond in any order, but responses
// are written in request order. The server stops reading from a connection that has too many pending requests
// or bytes until some of them complete. It validates the sizes and counts in a request before allocating
// memory for them (see [Route] and scanner), and closes the connection if a request is malformed. A byte limit
// would not be enough, because decoding can expand a request 80-fold. A new request type needs an entry in layout.go.
//
// No failed request is retried. Only a Fetch is repeated, if the broker withholds its records; see [Client.Fetch].
// A response that lacks a requested topic or partition yields an error, never an empty result. Calls take a context
// and return promptly once it is canceled. The only work that can outlive a call is dialing a connection.
//
// # Request errors
//
// In addition to the errors that it documents, any [Client] method that sends a request can return an error
// that wraps one of the following:
//   - [ErrNoBroker] if the request could go to any broker and none responded.
//   - [ErrUnknownBroker] if the request is for a broker that is not in the latest metadata.
//   - [ErrAuth], [ErrTLS] or [ErrNoTLS] if the connection could not be set up.
//   - [ErrTooOld] if the broker does not support the request. Other requests still work.
//   - [ErrTimeout], [ErrProtocol], [ErrClosed], a network error or the context's error.
//   - A [*kerr.Error] if the response contains an error code.
package kafka
