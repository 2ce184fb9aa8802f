package rig

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

// Device publishes over MQTT with QoS 1 and records in the ledger which messages were acknowledged. When it
// loses its connection, it tries each of its brokers in turn.
type Device struct {
	ClientID string
	Brokers  []string // host:port addresses
	Ledger   *Ledger  // if nil, nothing is recorded, and Message must not call number

	// Message builds the next message, calling number to get the next sequence number of a topic. It is only
	// called from one goroutine.
	Message  func(number func(topic string) int64) (topic string, seq int64, payload []byte)
	Interval time.Duration // time between messages; if 0, as fast as the window allows
	Window   int           // maximum number of unacknowledged messages; defaults to defaultWindow

	Dial       func(address string) (net.Conn, error) // defaults to TCP
	KeepAlive  time.Duration                          // defaults to defaultKeepAlive
	AckTimeout time.Duration                          // bounds the wait for each PUBACK; defaults to hangTimeout

	RedialDelay time.Duration             // the pause after a failed connection attempt; defaults to defaultRedialDelay
	Configure   func(*mqtt.ClientOptions) // if not nil, it changes the options of each connection, for example to add a will

	waits waitMeter
	acks  atomic.Int64
}

const (
	defaultWindow      = 64
	defaultRedialDelay = 20 * time.Millisecond
	dialTimeout        = 2 * time.Second
	defaultKeepAlive   = 10 * time.Second
)

// Run publishes until ctx is canceled, then waits for the outstanding acknowledgments.
func (d *Device) Run(ctx context.Context) error {
	d.waits.start()
	for attempt := 0; ctx.Err() == nil; attempt++ {
		lost := make(chan struct{})
		client, err := d.connect(d.Brokers[attempt%len(d.Brokers)], lost)
		if err != nil {
			select {
			case <-ctx.Done():
			case <-time.After(cmp.Or(d.RedialDelay, defaultRedialDelay)): // the gateway is down
			}
			continue
		}
		err = d.session(ctx, client, lost)
		client.Disconnect(0)
		if err != nil {
			return err
		}
	}
	return nil
}

// connect creates a new client for every connection. With paho's automatic reconnect, a message that the
// gateway had stored but not acknowledged would be resent with the same sequence number.
func (d *Device) connect(broker string, lost chan struct{}) (mqtt.Client, error) {
	o := mqtt.NewClientOptions().
		AddBroker("tcp://" + broker).
		SetClientID(d.ClientID).
		SetCleanSession(true).
		SetAutoReconnect(false).
		SetConnectTimeout(dialTimeout).
		SetKeepAlive(cmp.Or(d.KeepAlive, defaultKeepAlive)).
		SetPingTimeout(cmp.Or(d.KeepAlive, defaultKeepAlive)).
		SetWriteTimeout(3 * time.Second).
		SetConnectionLostHandler(func(mqtt.Client, error) { close(lost) })
	if d.Dial != nil {
		o.SetCustomOpenConnectionFn(func(u *url.URL, _ mqtt.ClientOptions) (net.Conn, error) { return d.Dial(u.Host) })
	}
	if d.Configure != nil {
		d.Configure(o)
	}
	client := mqtt.NewClient(o)
	t := client.Connect()
	t.Wait()
	return client, t.Error()
}

// Acks returns the number of messages that have been acknowledged.
func (d *Device) Acks() int64 { return d.acks.Load() }

// ResetWait starts a new measurement for LongestWait. The wait that is in progress still counts in full.
func (d *Device) ResetWait() { d.waits.reset() }

// LongestWait returns the longest time between two acknowledgments, or since the last one, including any time
// spent disconnected. Acknowledgments are counted in message order.
func (d *Device) LongestWait() time.Duration { return d.waits.longest() }

// CurrentWait returns the time since the last acknowledgment.
func (d *Device) CurrentWait() time.Duration { return d.waits.current() }

type sentMessage struct {
	topic string
	seq   int64
	token mqtt.Token
}

// session publishes over one connection until it is lost or ctx is canceled. It returns once every message
// has been acknowledged or abandoned.
func (d *Device) session(ctx context.Context, client mqtt.Client, lost <-chan struct{}) error {
	window := d.Window
	if window == 0 {
		window = defaultWindow
	}
	var (
		inFlight  = make(chan sentMessage, window)
		err       error
		ackWaiter sync.WaitGroup
	)
	ackWaiter.Go(func() { err = d.awaitAcks(inFlight, lost) })
	d.publish(ctx, client, lost, inFlight)
	close(inFlight)
	ackWaiter.Wait()
	return err
}

func (d *Device) publish(ctx context.Context, client mqtt.Client, lost <-chan struct{}, inFlight chan<- sentMessage) {
	next, stop := tick(d.Interval)
	defer stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-lost:
			return
		case <-next:
		}
		if ctx.Err() != nil || !client.IsConnectionOpen() {
			return
		}
		topic, seq, payload := d.Message(d.Ledger.Next)
		if d.Ledger != nil {
			d.Ledger.Published(topic, seq, payload)
		}
		inFlight <- sentMessage{topic, seq, client.Publish(topic, 1, false, payload)}
	}
}

// awaitAcks waits for the PUBACK of each message in turn. When the connection is lost, paho first
// fails all tokens and then closes lost. The token of a message that is published between those two steps
// never completes.
func (d *Device) awaitAcks(inFlight <-chan sentMessage, lost <-chan struct{}) error {
	var err error
	timeout := cmp.Or(d.AckTimeout, hangTimeout)
	for s := range inFlight {
		select {
		case <-s.token.Done():
		case <-lost:
		case <-time.After(timeout):
			err = fmt.Errorf("rig: %s: connected, but no PUBACK for %s", d.ClientID, timeout)
		}
		d.record(s)
	}
	return err
}

// record notes whether a message that is no longer in flight was acknowledged.
func (d *Device) record(s sentMessage) {
	acked := isAcked(s.token)
	switch {
	case d.Ledger == nil:
	case acked:
		d.Ledger.Acked(s.topic, s.seq)
	default:
		d.Ledger.Abandoned()
	}
	if acked {
		d.waits.acked()
		d.acks.Add(1)
	}
}

func isAcked(t mqtt.Token) bool {
	select {
	case <-t.Done():
		return t.Error() == nil
	default:
		return false
	}
}

// tick returns a channel that fires once per interval, or is always ready if interval is 0.
func tick(interval time.Duration) (next <-chan time.Time, stop func()) {
	if interval > 0 {
		ticker := time.NewTicker(interval)
		return ticker.C, ticker.Stop
	}
	always := make(chan time.Time)
	close(always)
	return always, func() {}
}
