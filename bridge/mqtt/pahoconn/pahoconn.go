// Package pahoconn connects the paho MQTT client library to a broker. [Dial] returns a paho client with a
// single connection, and changes paho's behavior as follows:
//
//   - Paho cannot cancel a dial. Here it is canceled with its context.
//   - Paho reconnects automatically. Here the caller reconnects, using a new client.
//   - Paho keeps a copy of every message. Here it does not.
//   - Paho trusts the broker, so a packet can make it allocate 256 MiB or panic (paho.mqtt.golang #758, open
//     as of v1.5.1). Here a guard validates every packet first.
//
// Paho supports only MQTT 3.1.1. For MQTT 5, see package client.
package pahoconn

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"sync/atomic"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/eclipse/paho.mqtt.golang/packets"

	"cistern/bridge/mqtt/client"
)

// Config configures a connection to a broker.
type Config struct {
	client.Config
	Bridge       bool          // use client.V311Bridge
	CloseTimeout time.Duration // how long to wait for the broker to close the connection after DISCONNECT

	// Subscribed is called when a SUBACK arrives, before paho receives the messages that follow it. It may be
	// nil.
	Subscribed func(now time.Time)
	// Lost is called with the reason when an established connection is lost. It may be called more than once,
	// in which case only the first reason is accurate.
	Lost func(error)
}

// Client is a paho client with one connection.
type Client struct {
	mqtt.Client
	SessionPresent bool // the broker had kept a session for this client id

	config Config
	guard  atomic.Pointer[guard] // nil before the dial
	clean  atomic.Bool           // guard.Close waits until the broker closes the connection

	connectErr atomic.Pointer[error] // the first failure before accepted is set; more precise than paho's own error
	accepted   atomic.Bool           // the broker has accepted the connection
	subscribed atomic.Int32          // number of return codes expected in the next SUBACK, or 0 if none is due
}

// Dial connects to the broker. setOptions is called to set any other paho options. Canceling ctx after Dial
// has returned does not affect the connection. Dial returns the same errors as [client.Config.Connect].
func Dial(ctx context.Context, config Config, setOptions func(*mqtt.ClientOptions)) (*Client, error) {
	level := uint(4)
	if config.Bridge {
		level |= 0x80
	}
	c := &Client{config: config}
	options := mqtt.NewClientOptions().
		AddBroker("tcp://" + config.Address).
		SetCustomOpenConnectionFn(func(*url.URL, mqtt.ClientOptions) (net.Conn, error) { return c.dial(ctx) }).
		SetProtocolVersion(level). // otherwise paho retries with MQTT 3.1 after a rejection
		SetClientID(config.ClientID).
		SetUsername(config.User).
		SetPassword(config.Password).
		SetStore(noStore{}).
		SetAutoReconnect(false).
		SetConnectionLostHandler(func(_ mqtt.Client, err error) { c.lost(err) }).
		SetConnectTimeout(config.Timeout)
	setOptions(options)
	c.Client = mqtt.NewClient(options)
	stop := context.AfterFunc(ctx, c.closeSocket) // interrupts the wait for CONNACK
	defer stop()
	token := c.Connect().(*mqtt.ConnectToken)
	<-token.Done()
	if err := token.Error(); err != nil { // paho has closed the connection
		if cause := c.connectErr.Load(); cause != nil {
			err = *cause
		}
		return nil, fmt.Errorf("%w%s", err, config.PortHint(err))
	}
	c.SessionPresent = token.SessionPresent()
	return c, nil
}

func (c *Client) dial(ctx context.Context) (net.Conn, error) {
	nc, err := c.config.Open(ctx)
	if err != nil {
		return nil, err
	}
	g := newGuard(nc, c)
	c.guard.Store(g)
	if ctx.Err() != nil { // closeSocket may have run before the Store
		c.closeSocket()
	}
	return g, nil
}

// lost reports why the connection was lost.
func (c *Client) lost(err error) {
	if !c.accepted.Load() {
		c.connectErr.CompareAndSwap(nil, &err)
		return
	}
	c.config.Lost(client.ExplainHangUp(err, c.config.ClientID))
}

// SubscribeMultiple sends SUBSCRIBE. It must not be called again until the SUBACK has arrived.
func (c *Client) SubscribeMultiple(filters map[string]byte, handler mqtt.MessageHandler) mqtt.Token {
	c.subscribed.Store(int32(len(filters)))
	return c.Client.SubscribeMultiple(filters, handler)
}

// Close closes the connection and waits for paho's goroutines to exit. If clean is set, it sends DISCONNECT
// and waits for the broker to close the connection, which ensures that the broker has read all
// acknowledgments before the same client ID connects again.
func (c *Client) Close(clean bool) {
	c.clean.Store(clean)
	if !clean {
		c.closeSocket()
	}
	c.Disconnect(uint(2 * c.config.CloseTimeout.Milliseconds())) // may return earlier
	c.closeSocket()
}

// closeSocket closes the network connection, if there is one.
func (c *Client) closeSocket() {
	if g := c.guard.Load(); g != nil {
		g.Conn.Close()
	}
}

// noStore is a paho store that stores nothing. Paho normally keeps a copy of each unacknowledged message for
// retransmission. Cistern does not need that, because the broker holds incoming messages and the log holds
// outgoing ones.
type noStore struct{}

func (noStore) Open()                             {}
func (noStore) Put(string, packets.ControlPacket) {}
func (noStore) Get(string) packets.ControlPacket  { return nil }
func (noStore) All() []string                     { return nil }
func (noStore) Del(string)                        {}
func (noStore) Close()                            {}
func (noStore) Reset()                            {}
