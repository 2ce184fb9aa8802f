package client

import "cistern/bridge/mqtt/packet"

// MaxPublishID is the highest packet identifier that the owner of a shared connection may use. The two above it are for SUBSCRIBE and UNSUBSCRIBE.
const MaxPublishID = packet.IDsMax - 2

// Subscriber reads messages on connections that another part of the gateway owns, and publishes on.
type Subscriber interface {
	// Session returns what the subscriber needs in CONNECT. The owner sets KeepAlive.
	Session() Session
	// Attach is called for each connection, before the owner reads from it.
	Attach(Shared) Receiver
}

// Shared is a connection as its Subscriber sees it. Only the owner reads and writes Conn.
type Shared struct {
	*Conn
	Send func(packets []byte) error // writes whole packets at once; any goroutine may call it
	Fail func(error)                // ends the connection; does not block
}

// Receiver is a Subscriber on one connection.
type Receiver interface {
	// Receive handles a PUBLISH, PUBREL, SUBACK or UNSUBACK, in order of arrival. It does not keep body, and may block for some seconds.
	// An error ends the connection.
	Receive(h packet.Header, body []byte) error
	// Publishing is called before the owner writes a message. It does not block.
	Publishing(p *packet.Publish)
	// CatchUp returns when the messages that the broker has queued are stored, as far as they may replace retained values that the
	// owner is about to publish. It waits for a few seconds at most.
	CatchUp()
	// HasReceivedRetained reports whether a retained message may have arrived on a topic of the broker.
	HasReceivedRetained(topic string) bool
	// Detach is called once, when the connection ends for a reason. It returns when the Receiver's goroutines have. If the reason is
	// context.Canceled, Send still works, and Detach sends the last acknowledgments.
	Detach(reason error)
}
