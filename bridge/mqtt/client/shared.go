package client

import "cistern/bridge/mqtt/packet"

// MaxPublishID is the highest packet identifier that the owner of a shared connection may use. The two above
// it are reserved for SUBSCRIBE.
const MaxPublishID = packet.MaxPacketIDs - 2

// Subscriber receives messages on connections that another component of the gateway owns and publishes on.
type Subscriber interface {
	// Session returns the CONNECT fields that the subscriber needs. The owner sets KeepAlive, StateTopic and NoRetain.
	Session() Session
	// Attach is called for each connection, before the owner reads from it.
	Attach(Shared) Receiver
}

// Shared is the Subscriber's view of a connection. Only the owner may read from or write to Conn.
type Shared struct {
	*Conn
	Send func(packets []byte) error // writes complete packets immediately; safe for concurrent use
	Fail func(error)                // closes the connection without blocking
}

// Receiver is the part of a Subscriber that handles a single connection.
type Receiver interface {
	// Receive handles a PUBLISH, PUBREL or SUBACK, in order of arrival. It must not retain body,
	// and may block for a few seconds. Returning an error closes the connection.
	Receive(h packet.Header, body []byte) error
	// Publishing is called before the owner writes a message. It does not block.
	Publishing(p *packet.Publish)
	// CatchUp blocks until the messages queued at the broker have been stored, to the extent that they could
	// replace retained values that the owner is about to publish. It waits a few seconds at most.
	CatchUp()
	// HasReceivedRetained reports whether a retained message may have arrived on the given topic of the
	// remote broker.
	HasReceivedRetained(topic string) bool
	// Detach is called once, with the reason that the connection is closing. It returns after the Receiver's
	// goroutines have exited. If the reason is context.Canceled, Send still works, and Detach sends the final
	// acknowledgments.
	Detach(reason error)
}
