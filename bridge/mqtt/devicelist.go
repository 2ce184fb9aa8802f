package mqtt

import (
	"iter"
	"math"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/session"
	"cistern/bridge/status"
)

// activity has the numbers of a connection that Devices reads. Only the goroutine that has the connection changes them. It
// updates the atomic ones once for all packets of a read, since thousands of messages a second are counted.
type activity struct {
	count    int64  // PUBLISHes from the client
	levels   uint32 // bit n is set if a PUBLISH had QoS n
	nextMark mark   // the next value of rateSince

	messages   atomic.Int64  // count at the last update
	levelsSeen atomic.Uint32 // levels at the last update
	seen       atomic.Int64  // time of the last update, in ns since Server.began
	rateSince  atomic.Uint64 // the encoded mark from which the rate is measured
}

// mark is a number of messages at a time.
type mark struct {
	at       uint32 // seconds since Server.began
	messages uint32 // the low bits of activity.count
}

func (m mark) encode() uint64 { return uint64(m.at)<<32 | uint64(m.messages) }

// rateInterval is the time between two marks. So the rate is the mean over one to two intervals, or over a longer time if
// the client is silent.
const rateInterval = 30 * time.Second

// update is called when the packets of a read are handled. now is the time since Server.began.
func (a *activity) update(now time.Duration) {
	a.levelsSeen.Store(a.levels)
	a.messages.Store(a.count)
	a.seen.Store(int64(now))
	if at := uint32(now / time.Second); at-a.nextMark.at >= uint32(rateInterval/time.Second) {
		a.rateSince.Store(a.nextMark.encode())
		a.nextMark = mark{at, uint32(a.count)}
	}
}

// begin is called for a new connection.
func (a *activity) begin(now time.Duration) {
	a.nextMark.at = uint32(now / time.Second)
	a.rateSince.Store(a.nextMark.encode())
}

// rate returns the messages a second.
func (a *activity) rate(now time.Duration) float64 {
	since, messages := a.rateSince.Load(), uint32(a.messages.Load())
	seconds := now.Seconds() - float64(since>>32)
	return float64(messages-uint32(since)) / math.Max(1, seconds)
}

// qos returns the QoS levels of the client's messages, ascending.
func (a *activity) qos() (all []int) {
	for level := range 3 {
		if a.levelsSeen.Load()&(1<<level) != 0 {
			all = append(all, level)
		}
	}
	return all
}

// Devices returns the clients that are connected to this gateway, and those that have a session and are connected to no
// gateway of the site. They are in no order. A client that connects meanwhile may be returned twice.
func (s *Server) Devices() iter.Seq[status.Device] {
	return func(yield func(status.Device) bool) {
		connected, now := s.connectedClients(), time.Now()
		for _, c := range connected {
			if !yield(c.device(now)) {
				return
			}
		}
		if away, ok := s.sessions.(session.Lister); ok {
			for a := range away.OfflineClients() {
				d := status.Device{Client: a.Client, User: a.User}
				if a.OfflineFor >= 0 {
					d.Seen = now.Add(-a.OfflineFor)
				}
				if !yield(d) {
					return
				}
			}
		}
	}
}

// device returns the entry for Devices. Any goroutine may call it after the login.
func (c *conn) device(now time.Time) status.Device {
	elapsed := now.Sub(c.s.began)
	return status.Device{Client: c.client, User: c.user, Address: c.address(), Connected: true, Messages: c.activity.messages.Load(),
		QoS: c.activity.qos(), Rate: c.activity.rate(elapsed), Seen: now.Add(time.Duration(c.activity.seen.Load()) - elapsed).UTC()}
}
