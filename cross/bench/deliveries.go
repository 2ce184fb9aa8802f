package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/gossip/base/retry"
)

// duplicateWait is how long a subscriber keeps listening after the last message. A duplicate would follow the
// message's commit, which can be a second later.
const duplicateWait = 2 * time.Second

// delivery identifies a message that a subscriber received.
type delivery struct{ topic, payload string }

// deliveryLog records what a subscriber receives. The zero value is ready to use.
type deliveryLog struct {
	mu       sync.Mutex
	received []delivery // in order, with duplicates
	first    map[delivery]time.Time
}

func (l *deliveryLog) add(_ mqtt.Client, m mqtt.Message) {
	if !m.Retained() { // MQTT allows a new subscription to get a message both as retained and live
		l.record(delivery{m.Topic(), string(m.Payload())})
	}
}

func (l *deliveryLog) record(d delivery) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.received = append(l.received, d)
	if l.first == nil {
		l.first = map[delivery]time.Time{}
	}
	if _, ok := l.first[d]; !ok {
		l.first[d] = now
	}
}

// await waits until the subscriber has received the messages and any duplicates, and sets their time of arrival.
func (l *deliveryLog) await(ctx context.Context, messages []*message) error {
	if len(messages) == 0 {
		return errors.New("the devices finished before the subscription was acknowledged")
	}
	for _, m := range messages {
		err := poll(ctx, hangTimeout, func() (ok bool) {
			l.mu.Lock()
			defer l.mu.Unlock()
			m.arrived, ok = l.first[delivery{m.topic, string(m.payload)}]
			return ok
		})
		if err != nil {
			return fmt.Errorf("the subscriber did not receive %s: %w", m.payload, err)
		}
	}
	return retry.Sleep(ctx, duplicateWait)
}

// verify checks that the subscriber received all expected messages, only published ones, none twice, and those of
// each topic in order. A message that was published before the subscription is not expected, but may arrive.
func (l *deliveryLog) verify(published, expected []*message) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	r, err := newLedger(published, expected).Compare(func(visit func(topic string, payload []byte)) error {
		for _, d := range l.received {
			visit(d.topic, []byte(d.payload))
		}
		return nil
	})
	if err != nil || r.OK() {
		return err
	}
	return fmt.Errorf("at the subscriber, %d messages were lost, %d duplicated, %d out of order and %d changed; first: %s",
		r.Lost, r.Duplicated, r.Reordered, r.Invented, r.Example)
}
