package mqtt

import (
	"iter"
	"math"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/roster"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/status"
)

// activity holds the per-connection statistics that Devices reports. Only the serving goroutine modifies
// them. It updates the atomic fields once per read rather than once per packet, because there may be
// thousands of messages a second.
type activity struct {
	count    int64  // PUBLISH packets from the client
	levels   uint32 // bit n is set if a PUBLISH had QoS n
	nextMark mark   // the next value of rateSince

	levelsSeen atomic.Uint32 // levels at the last update
	messages   atomic.Int64  // count at the last update
	seen       atomic.Int64  // time of the last update, in ns since Server.startTime
	rateSince  atomic.Uint64 // the encoded mark from which the rate is measured
}

// mark is a message count at a point in time.
type mark struct {
	at       uint32 // seconds since Server.startTime
	messages uint32 // the low bits of activity.count
}

func (m mark) encode() uint64 { return uint64(m.at)<<32 | uint64(m.messages) }

// rateInterval is the time between two marks. The rate is therefore averaged over one to two intervals, or
// longer if the client is quiet.
const rateInterval = 30 * time.Second

// update is called after the packets of a read have been handled. now is the time since Server.startTime.
func (a *activity) update(now time.Duration) {
	a.levelsSeen.Store(a.levels)
	a.messages.Store(a.count)
	a.seen.Store(int64(now))
	if at := uint32(now / time.Second); at-a.nextMark.at >= uint32(rateInterval/time.Second) {
		a.rateSince.Store(a.nextMark.encode())
		a.nextMark = mark{at, uint32(a.count)}
	}
}

// begin initializes a for a new connection.
func (a *activity) begin(now time.Duration) {
	a.nextMark.at = uint32(now / time.Second)
	a.rateSince.Store(a.nextMark.encode())
}

// rate returns the number of messages per second.
func (a *activity) rate(now time.Duration) float64 {
	since := a.rateSince.Load()
	messages := uint32(a.messages.Load())
	seconds := now.Seconds() - float64(since>>32)
	return float64(messages-uint32(since)) / math.Max(1, seconds)
}

// qos returns the QoS levels that the client has published at, in ascending order.
func (a *activity) qos() (all []int) {
	for level := range 3 {
		if a.levelsSeen.Load()&(1<<level) != 0 {
			all = append(all, level)
		}
	}
	return all
}

// addToRoster records that the client has connected.
func (c *conn) addToRoster(keepAlive time.Duration, hasWill bool) {
	c.activity.update(time.Since(c.s.startTime))
	c.persistent.Store(c.expiry != 0)
	c.listed.Store(c.s.roster.Connect(roster.Client{ID: c.client, User: c.user, Address: c.address(), Principal: c.principal,
		Protocol: c.version.String(), KeepAlive: keepAlive, HasWill: hasWill}))
}

// Devices returns, in no particular order, the clients that are connected to this gateway, and those that
// are not connected to any gateway in the site but are in the roster or have a session. A client that has
// connected to another gateway in the last few seconds may still be listed as offline.
func (s *Server) Devices() iter.Seq[status.Device] {
	return func(yield func(status.Device) bool) {
		s.eachDevice(func(d status.Device, _ *conn) bool { return yield(d) })
	}
}

// eachDevice implements Devices. It also yields each device's connection, which is nil if it is offline.
func (s *Server) eachDevice(yield func(status.Device, *conn) bool) {
	type key struct{ client, user string }
	now := time.Now()
	offline := map[key]status.Device{}
	var connected []*conn
	for _, c := range s.connectedClients() {
		if c.listed.Load() != nil {
			connected = append(connected, c)
		}
	}
	for _, d := range s.roster.Offline() {
		offline[key{d.Client, d.User}] = d
	}
	if sessions, ok := s.sessions.(session.Lister); ok {
		for a := range sessions.OfflineClients() {
			d, known := offline[key{a.Client, a.User}]
			if !known {
				d = status.Device{Client: a.Client, User: a.User, Absence: status.AbsenceExpected}
			}
			if !known && a.OfflineFor >= 0 {
				d.Seen = now.Add(-a.OfflineFor).UTC()
			}
			d.Persistent = true
			d.Script = "" // each session takes up space, so each is listed
			offline[key{a.Client, a.User}] = d
		}
	}
	for _, c := range connected {
		d := c.device(now)
		if !d.Connected { // it is closing
			continue
		}
		delete(offline, key{d.Client, d.User})
		if !yield(d, c) {
			return
		}
	}
	for _, d := range offline {
		if !yield(d, nil) {
			return
		}
	}
}

// device returns c's entry for Devices. After addToRoster it may be called from any goroutine.
func (c *conn) device(now time.Time) status.Device {
	d := c.s.roster.Describe(c.listed.Load())
	elapsed := now.Sub(c.s.startTime)
	d.Messages = c.activity.messages.Load()
	d.QoS = c.activity.qos()
	d.Rate = c.activity.rate(elapsed)
	d.Seen = now.Add(time.Duration(c.activity.seen.Load()) - elapsed).UTC()
	d.Persistent = c.persistent.Load()
	return d
}
