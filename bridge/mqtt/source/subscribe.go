package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/retry"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

// subackFailure is the return code for a refused filter.
const subackFailure = 0x80

// subscribeAll subscribes to all topics, and returns when the connection ends. It retries refused filters,
// since an operator may change the broker's access list.
func (c *connection) subscribeAll() error {
	filters := c.config.Topics
	for {
		granted, err := c.subscribe(filters)
		if err != nil {
			return err
		}
		filters = c.setSubscriptions(filters, granted)
		if len(filters) == 0 {
			<-c.ctx.Done()
			return context.Cause(c.ctx)
		}
		if retry.Sleep(c.ctx, c.timing.resubscribe) != nil {
			return context.Cause(c.ctx)
		}
	}
}

// subscribe sends SUBSCRIBE, and returns the return code for each filter.
func (c *connection) subscribe(filters []string) (map[string]byte, error) {
	request := make(map[string]byte, len(filters))
	for _, f := range filters {
		request[f] = c.config.QoS
	}
	// The default handler gets all messages. Paho would call a handler
	// given here twice for a message that matches two filters.
	token := c.client.SubscribeMultiple(request, nil).(*mqtt.SubscribeToken)
	select {
	case <-token.Done():
	case <-c.ctx.Done():
		return nil, context.Cause(c.ctx)
	case <-time.After(c.timing.subscribe):
		return nil, errors.New("subscribe: the broker did not answer")
	}
	switch err := token.Error(); {
	case c.ctx.Err() != nil:
		return nil, context.Cause(c.ctx) // more specific than the token's error
	case err != nil:
		return nil, fmt.Errorf("subscribe: %w", err)
	}
	return token.Result(), nil
}

// setSubscriptions adds the return codes to the status, and returns the refused filters.
func (c *connection) setSubscriptions(filters []string, granted map[string]byte) (refused []string) {
	var subscriptions []Subscription
	for _, f := range filters {
		s := Subscription{Filter: f, Granted: true, QoS: granted[f]}
		switch {
		case s.QoS == subackFailure:
			s = Subscription{Filter: f, Error: "the broker refused the subscription (return code 0x80): check its access list"}
			refused = append(refused, f)
		case s.QoS < c.config.QoS:
			s.Error = fmt.Sprintf("the broker granted QoS %d instead of %d: it may lose messages", s.QoS, c.config.QoS)
		}
		if s.Error != "" {
			c.log.Error("subscription refused or limited", "filter", f, "error", s.Error)
			c.state.setError(fmt.Errorf("mqtt source %s: topic %q: %s", c.config.URL, f, s.Error))
		}
		subscriptions = append(subscriptions, s)
	}
	c.state.set(func(st *Status) { st.Subscriptions = merge(st.Subscriptions, subscriptions) })
	return refused
}

// merge returns old with the subscriptions in latest, which replace those with the same filter.
func merge(old, latest []Subscription) []Subscription {
	for _, l := range latest {
		if at := slices.IndexFunc(old, func(s Subscription) bool { return s.Filter == l.Filter }); at < 0 {
			old = append(old, l)
		} else {
			old[at] = l
		}
	}
	return old
}
