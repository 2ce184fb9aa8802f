package rig

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/url"
	"sync"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

// Device publishes over MQTT with QoS 1 and records in the ledger which messages were
// confirmed. When it loses its connection it tries its brokers in turn.
type Device struct {
	ClientID string
	Brokers  []string // host:port each
	Ledger   *Ledger

	// Message makes the next message. number returns the next sequence number of a topic.
	// Message is called from one goroutine.
	Message  func(number func(topic string) int64) (topic string, seq int64, payload []byte)
	Interval time.Duration // between two messages; if 0, as fast as the window allows
	Window   int           // most messages without confirmation; if 0, windowDefault

	Dial       func(address string) (net.Conn, error) // if nil, TCP
	KeepAlive  time.Duration                          // if 0, keepAliveDefault
	AckTimeout time.Duration                          // for each PUBACK; if 0, hangTimeout

	waits waitMeter
}

const (
	windowDefault    = 64
	redialDelay      = 20 * time.Millisecond
	dialTimeout      = 2 * time.Second
	keepAliveDefault = 10 * time.Second
)

// Run publishes until ctx ends, then waits for the last confirmations.
func (d *Device) Run(ctx context.Context) error {
	d.waits.start()
	for attempt := 0; ctx.Err() == nil; attempt++ {
		lost := make(chan struct{})
		client, err := d.connect(d.Brokers[attempt%len(d.Brokers)], lost)
		if err != nil {
			select {
			case <-ctx.Done():
			case <-time.After(redialDelay): // the gateway is down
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

// connect makes a new client for every connection. With paho's own reconnect, a message
// that the gateway stored and did not confirm would be sent again with the same number.
func (d *Device) connect(broker string, lost chan struct{}) (mqtt.Client, error) {
	o := mqtt.NewClientOptions().
		AddBroker("tcp://" + broker).
		SetClientID(d.ClientID).
		SetCleanSession(true).
		SetAutoReconnect(false).
		SetConnectTimeout(dialTimeout).
		SetKeepAlive(cmp.Or(d.KeepAlive, keepAliveDefault)).
		SetPingTimeout(cmp.Or(d.KeepAlive, keepAliveDefault)).
		SetWriteTimeout(3 * time.Second).
		SetConnectionLostHandler(func(mqtt.Client, error) { close(lost) })
	if d.Dial != nil {
		o.SetCustomOpenConnectionFn(func(u *url.URL, _ mqtt.ClientOptions) (net.Conn, error) { return d.Dial(u.Host) })
	}
	client := mqtt.NewClient(o)
	t := client.Connect()
	t.Wait()
	return client, t.Error()
}

// ResetWait begins a new measurement of LongestWait. The current wait counts in full.
func (d *Device) ResetWait() { d.waits.reset() }

// LongestWait returns the longest time between two confirmations, or since the last one.
// Time without a connection counts. Confirmations count in the order of the messages.
func (d *Device) LongestWait() time.Duration { return d.waits.longest() }

// CurrentWait returns the time since the last confirmation.
func (d *Device) CurrentWait() time.Duration { return d.waits.current() }

type sent struct {
	topic string
	seq   int64
	token mqtt.Token
}

// session publishes over one connection until it is lost or ctx ends. It returns when
// each of its messages is confirmed or abandoned.
func (d *Device) session(ctx context.Context, client mqtt.Client, lost <-chan struct{}) error {
	window := d.Window
	if window == 0 {
		window = windowDefault
	}
	var (
		inFlight  = make(chan sent, window)
		err       error
		confirmer sync.WaitGroup
	)
	confirmer.Go(func() { err = d.awaitConfirmations(inFlight, lost) })
	d.publish(ctx, client, lost, inFlight)
	close(inFlight)
	confirmer.Wait()
	return err
}

func (d *Device) publish(ctx context.Context, client mqtt.Client, lost <-chan struct{}, inFlight chan<- sent) {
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
		d.Ledger.Published(topic, seq, payload)
		inFlight <- sent{topic, seq, client.Publish(topic, 1, false, payload)}
	}
}

// awaitConfirmations waits for the PUBACK of each message in turn. When the connection is
// lost, paho first ends all tokens with an error and then closes lost. A message published
// between the two has a token that never ends.
func (d *Device) awaitConfirmations(inFlight <-chan sent, lost <-chan struct{}) error {
	var err error
	timeout := cmp.Or(d.AckTimeout, hangTimeout)
	for s := range inFlight {
		select {
		case <-s.token.Done():
		case <-lost:
		case <-time.After(timeout):
			err = fmt.Errorf("rig: %s: connected, but no PUBACK for %s", d.ClientID, timeout)
		}
		if isConfirmed(s.token) {
			d.Ledger.Confirmed(s.topic, s.seq)
			d.waits.confirmed()
		} else {
			d.Ledger.Abandoned()
		}
	}
	return err
}

func isConfirmed(t mqtt.Token) bool {
	select {
	case <-t.Done():
		return t.Error() == nil
	default:
		return false
	}
}

// tick returns a channel that delivers once per interval, or always if interval is 0.
func tick(interval time.Duration) (next <-chan time.Time, stop func()) {
	if interval > 0 {
		ticker := time.NewTicker(interval)
		return ticker.C, ticker.Stop
	}
	always := make(chan time.Time)
	close(always)
	return always, func() {}
}
