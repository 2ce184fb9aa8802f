package mqtt

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
)

// A subscription that the ACL denies is rejected, but its connection remembers it. Once the ACL allows it, the server
// makes it on the client's behalf (MQTT 5, section 4.5), and the client receives the retained messages too.
//
// Most firmware subscribes once after it connects, and ignores the SUBACK. Making it reconnect would not be enough: some
// clients subscribe again only if they have no session. Others never do, and would lose their other subscriptions.

// deniedSubscriptions are the subscriptions of a connection that wait for permission.
type deniedSubscriptions struct {
	isDue atomic.Bool // the ACL may allow one of them

	mu  sync.Mutex // no other lock is acquired while it is held
	all []packet.Subscription
}

// deniedBytes is the memory that a denied subscription takes, apart from its filter.
const deniedBytes = 64

// errSubscriptionsDue tells serve to call subscribeDenied.
var errSubscriptionsDue = errors.New("the ACL allows subscriptions that it has denied")

// deny reports a subscription that the ACL denies, and remembers it if there is space.
func (c *conn) deny(s packet.Subscription) {
	c.reportDenied(s.Filter, "the ACL rules allow it to receive none of these topics")
	d := c.denied.Load()
	if d == nil {
		d = new(deniedSubscriptions)
		c.denied.Store(d)
	}
	if len(d.all) >= c.s.limits.Subscriptions || !c.Memory().Reserve(deniedBytes+len(s.Filter)) {
		return
	}
	d.mu.Lock()
	d.all = append(d.all, s)
	d.mu.Unlock()
	if c.maySubscribe(s.Filter) { // watchCredentials may have run in the meantime
		d.isDue.Store(true)
	}
}

// forgetDenied forgets the denied subscriptions for which matches returns true.
func (c *conn) forgetDenied(matches func(filter string) bool) {
	d := c.denied.Load()
	if d == nil {
		return
	}
	freed := 0
	d.mu.Lock()
	d.all = slices.DeleteFunc(d.all, func(s packet.Subscription) bool {
		if !matches(s.Filter) {
			return false
		}
		freed += deniedBytes + len(s.Filter)
		return true
	})
	d.mu.Unlock()
	c.Memory().Release(freed)
}

// nowAllowed returns the denied subscriptions that the ACL allows now. It may be called from any goroutine.
func (c *conn) nowAllowed() []packet.Subscription {
	d := c.denied.Load()
	if d == nil {
		return nil
	}
	d.mu.Lock()
	all := slices.Clone(d.all)
	d.mu.Unlock()
	return slices.DeleteFunc(all, func(s packet.Subscription) bool { return !c.maySubscribe(s.Filter) })
}

// recheckDenied makes serve call subscribeDenied if there is work for that, even if c is idle or blocked on the network.
// It may be called from any goroutine.
func (c *conn) recheckDenied() {
	if len(c.nowAllowed()) == 0 {
		return
	}
	c.denied.Load().isDue.Store(true)
	c.net.SetReadDeadline(time.Unix(1, 0))
	c.s.idle.wake(c)
}

// hasDueSubscriptions reports whether serve has to call subscribeDenied. It may be called from any goroutine.
func (c *conn) hasDueSubscriptions() bool {
	d := c.denied.Load()
	return d != nil && d.isDue.Load()
}

// subscribeDenied makes the denied subscriptions that the ACL allows now.
func (c *conn) subscribeDenied() error {
	c.denied.Load().isDue.Store(false)
	allowed := c.nowAllowed()
	var filters []string
	for _, s := range allowed {
		filters = append(filters, s.Filter)
	}
	defer c.awaitInterest(filters)()
	var made []string
	for _, s := range allowed {
		if err := c.checkStop(); err != nil {
			return err
		}
		if !c.subscribeOne(s).Failed() {
			made = append(made, s.Filter)
		}
	}
	if c.reader != nil {
		c.reader.EndRequest()
	}
	if len(made) > 0 && c.saveSubscriptions() != nil {
		for _, filter := range made {
			c.markUnsaved(filter)
		}
	}
	return nil
}

// reportDenied reports a filter that the ACL denies. The problem ends when the ACL allows it, even if the client has
// disconnected by then. It may be called from any goroutine.
func (c *conn) reportDenied(filter, reason string) {
	s, l, owner, client := c.s, c.listener, c.owner(), c.client // the problem must not keep c in memory
	t := problem.Problem{Kind: problem.SubscriptionsRejected, Client: client, User: c.user, Address: c.address(), Topic: filter, Denied: true, Reason: reason}
	s.problems.addDenial(t, func() bool {
		o := owner
		o.ACL = l.aclName()
		p := s.permissionsOf(o, client)
		return p == nil || p.MaySubscribe(topicFilter(filter))
	})
}
