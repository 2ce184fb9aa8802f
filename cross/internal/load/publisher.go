package load

import (
	"net"
	"time"
)

// Publisher is a device with at most one QoS 1 message in flight, for callers that supply their own messages.
// It never reconnects or resends. It is not safe for concurrent use, except for Close.
type Publisher struct{ c *client }

// Dial connects a publisher to the broker at host:port. Keep-alive is disabled, so the publisher can stay
// idle indefinitely.
func Dial(address, clientID string) (*Publisher, error) {
	conn, err := net.DialTimeout("tcp", address, connectTimeout)
	if err != nil {
		return nil, err
	}
	c, err := connectAs(ConnectOptions{noKeepAlive: true}, conn, connectTimeout, clientID, "", 1, nil)
	if err != nil {
		return nil, err
	}
	return &Publisher{c}, nil
}

// Publish sends a message and waits up to a minute for its PUBACK. After an error the message may or may
// not be stored, and the publisher is unusable.
func (p *Publisher) Publish(topic string, payload []byte) error {
	p.c.queueMessage(1, topic, payload, time.Now())
	if err := p.c.flush(); err != nil {
		return err
	}
	_, err := p.c.acks(nil)
	return err
}

// Close closes the connection, causing any blocked Publish call to fail.
func (p *Publisher) Close() { _ = p.c.conn.Close() }
