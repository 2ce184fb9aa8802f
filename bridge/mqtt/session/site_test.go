package session

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
	"cistern/segstore/table/tabletest"
)

var partition = metadata.PartitionID{Stream: "mqtt", Partition: 1}

// site is a group of gateways, each with a Store.
type site struct {
	*tabletest.Site
	t      *testing.T
	stores []*store // by gateway

	configure func(*Config) // applied the next time a store starts; may be nil

	mu    sync.Mutex
	wills []string      // payloads of the published wills, in order
	err   error         // result of publish
	delay time.Duration // how long publish takes

	attempts atomic.Int64 // number of calls to publish
}

// store is the Store of one gateway. It stops when the gateway does.
type store struct {
	*Durable
	site    *site
	gateway *tabletest.Gateway
	live    atomic.Int64 // position of the live tail
	stop    func()       // nil once it has stopped
}

func newSite(t *testing.T, gateways, maxBytes int) *site {
	s := &site{t: t, Site: tabletest.New(t, gateways, table.Config{Name: "sessions", Choose: Choose, MaxBytes: maxBytes})}
	for _, g := range s.Gateways {
		s.stores = append(s.stores, &store{site: s, gateway: g})
	}
	for _, st := range s.stores {
		st.start()
	}
	return s
}

func (s *site) close() {
	for _, st := range s.stores {
		if st.stop != nil {
			st.end()
		}
	}
	s.Close()
}

func (st *store) start() {
	if !st.gateway.IsOn() {
		st.site.Start(st.gateway)
	}
	c := Config{Table: st.gateway.Table, Gateway: st.gateway.Name,
		Alive: func(name string) bool {
			m, ok := st.site.Image().Member(name)
			return ok && !m.Fenced
		},
	}
	if st.site.configure != nil {
		st.site.configure(&c)
	}
	st.Durable = New(c)
	st.Attach(st)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = st.Run(ctx) })
	st.stop = func() {
		cancel()
		running.Wait()
	}
}

func (st *store) PublishWill(_ context.Context, client string, o Owner, w *Will, done func(error)) {
	st.site.publish(client, o, w, done)
}

func (st *store) LivePositions() map[metadata.PartitionID]int64 {
	return map[metadata.PartitionID]int64{partition: st.live.Load()}
}

// end stops the Store, but not its gateway.
func (st *store) end() {
	st.stop()
	st.stop = nil
}

// stopGateway stops the Store, and then its gateway.
func (st *store) stopGateway() {
	st.end()
	st.site.Stop(st.gateway)
	st.site.Decide()
}

// cut disconnects the gateway from the site, which declares it dead. heal reconnects it.
func (st *store) cut()  { st.site.Cut(st.gateway); st.site.Decide() }
func (st *store) heal() { st.site.Heal(st.gateway); st.site.Decide() }

// crash cuts the gateway's power.
func (st *store) crash() {
	st.site.Cut(st.gateway) // so that the Store's last writes are lost
	st.end()
	st.site.Crash(st.gateway, 1)
	st.site.Decide()
}

func (s *site) publish(_ string, _ Owner, w *Will, done func(error)) {
	s.attempts.Add(1)
	s.mu.Lock()
	err, delay := s.err, s.delay
	if err == nil {
		s.wills = append(s.wills, string(w.Message.Payload))
	}
	s.mu.Unlock()
	if delay > 0 {
		time.AfterFunc(delay, func() { done(err) })
		return
	}
	done(err)
}

func (s *site) setError(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.err = err
}

// device is a client.
type device struct {
	Client
	t *testing.T

	mu    sync.Mutex
	conn  *connection // the most recent connection
	state *State
	busy  bool // it is not idle
}

// connection is one connection of a device.
type connection struct {
	device *device
	at     *store
	expiry uint32 // from Open
	ended  atomic.Bool
	last   *State // the session when the connection closed; nil for the device's most recent connection
}

func (s *site) device(id string, expiry uint32) *device {
	return &device{t: s.t, Client: Client{Key: id, Expiry: expiry}, state: &State{}}
}

// withWill gives the device a will.
func (d *device) withWill(payload string, delay uint32) *device {
	d.Will = &Will{Message: packet.Publish{QoS: 1, Topic: []byte("gone"), Payload: []byte(payload)}, Delay: delay}
	return d
}

// connect connects the device to a gateway and returns the session from Open. Any earlier connection stays
// open.
func (d *device) connect(st *store) *State {
	d.t.Helper()
	conn := &connection{device: d, at: st}
	c := d.Client
	c.Evict = func() { go conn.end(End{Will: true}) }
	c.TakenOver = func(bool) { c.Evict() }
	c.Idle = func() bool { d.mu.Lock(); defer d.mu.Unlock(); return !d.busy }
	c.State = conn.session
	found, err := st.Open(context.Background(), &c)
	if err != nil {
		d.t.Fatalf("%s on %s: %v", d.Key, st.gateway.Name, err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	conn.expiry = c.Expiry
	if d.conn != nil {
		d.conn.last = d.state
	}
	d.conn = conn
	d.state = &State{}
	if found != nil {
		own := *found
		own.Interrupted = false
		d.state = &own
	}
	return found
}

// session returns the current session.
func (d *device) session() *State {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := *d.state
	s.Positions = maps.Clone(s.Positions)
	return &s
}

// session returns the session as the connection's gateway sees it.
func (c *connection) session() *State {
	c.device.mu.Lock()
	last := c.last
	c.device.mu.Unlock()
	return cmp.Or(last, c.device.session())
}

// end closes the connection if it is still open.
func (c *connection) end(e End) {
	if c.ended.CompareAndSwap(false, true) {
		e.Expiry, e.State = c.expiry, c.session()
		c.at.Close(c.device.Key, e)
	}
}

func (c *connection) hasEnded() bool { return c.ended.Load() }

// leave closes the most recent connection.
func (d *device) leave(e End) { d.conn.end(e) }

// setReceived replaces the session's QoS 2 packet IDs.
func (d *device) setReceived(ids ...uint16) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.state.Received = nil
	for _, id := range ids {
		d.state.Received = append(d.state.Received, Received{PacketID: id})
	}
}

func subscription(filter string) packet.Subscription {
	return packet.Subscription{Filter: filter, Options: 1}
}

func (d *device) subscribe(filter string) {
	d.t.Helper()
	d.mu.Lock()
	d.state.Subscriptions = append(slices.Clone(d.state.Subscriptions), subscription(filter))
	d.state.Positions = map[metadata.PartitionID]int64{partition: d.conn.at.live.Load()}
	d.mu.Unlock()
	if err := d.conn.at.Save(context.Background(), d.Key, d.session); err != nil {
		d.t.Fatalf("%s: %v", d.Key, err)
	}
}

func (s *site) wantWills(want ...string) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.wills, want) {
		s.t.Errorf("got wills %q, want %q", s.wills, want)
	}
}

func wantSession(t *testing.T, s *State, received ...uint16) {
	t.Helper()
	if s == nil {
		t.Fatal("got no session")
	}
	var ids []uint16
	for _, r := range s.Received {
		ids = append(ids, r.PacketID)
	}
	if len(s.Subscriptions) != 1 || !slices.Equal(ids, received) {
		t.Errorf("got session %+v, want one subscription and packet IDs %v", s, received)
	}
}

// inSite runs a test with the gateways of a site.
func inSite(t *testing.T, run func(*testing.T, *site)) {
	t.Helper()
	inGateways(t, 3, 0, run)
}

// inGateway runs a test with a standalone gateway.
func inGateway(t *testing.T, maxBytes int, run func(*testing.T, *site)) {
	t.Helper()
	inGateways(t, 1, maxBytes, run)
}

func inGateways(t *testing.T, gateways, maxBytes int, run func(*testing.T, *site)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, gateways, maxBytes)
		defer s.close()
		run(t, s)
	})
}

// A client moves from one gateway to the next and always gets its session back: after disconnecting, while
// still connected to the previous gateway, and after that gateway has died.
func TestSessionMoves(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		d := s.device("valve", 3600)
		if d.connect(s.stores[0]) != nil {
			t.Error("a new client got a session")
		}
		d.subscribe("valve/set")
		d.setReceived(1)
		d.leave(End{})
		time.Sleep(time.Second)
		wantSession(t, d.connect(s.stores[1]), 1)

		time.Sleep(time.Second)
		d.setReceived(1, 2)
		began := time.Now()
		found := d.connect(s.stores[2])
		wantSession(t, found, 1, 2)
		if took := time.Since(began); took > handoverTimeout/2 || found.Interrupted {
			t.Errorf("got the session after %s, Interrupted: %v, want it from the previous gateway within %s", took, found.Interrupted, handoverTimeout/2)
		}

		d.setReceived()
		s.stores[2].live.Store(500)
		time.Sleep(3 * positionsInterval)
		s.stores[2].crash()
		found = d.connect(s.stores[0])
		wantSession(t, found)
		if !found.Interrupted || found.Positions[partition] != 500 {
			t.Errorf("after a crash: got %+v, want Interrupted and position 500", found)
		}
	})
}

// With a spent write budget, each store pauses after a write. A handover outlasts the pauses of both gateways.
func TestSessionMovesWhileThrottled(t *testing.T) {
	const pause = time.Second
	inSite(t, func(t *testing.T, s *site) {
		s.configure = func(c *Config) { c.Throttle = func() time.Duration { return pause } }
		for _, st := range s.stores {
			st.end()
			st.start()
		}
		d, other := s.device("valve", 3600), s.device("other", 3600)
		d.connect(s.stores[0])
		other.connect(s.stores[1])
		began := time.Now()
		for n := range 10 {
			d.subscribe(fmt.Sprint("valve/", n))
		}
		if took := time.Since(began); took < 9*pause {
			t.Errorf("10 writes took only %s", took)
		}
		other.subscribe("other/set")
		d.setReceived(1, 2)
		if found := d.connect(s.stores[1]); found == nil || found.Interrupted {
			t.Errorf("got %+v, want the session that its previous gateway has handed over", found)
		}
	})
}

// Every flush outlasts the timeouts for fast disks. A session is still saved, and handed over with its latest state.
func TestSessionMovesOnSlowDisks(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		s.SlowDown(3 * time.Second)
		d := s.device("valve", 3600)
		d.connect(s.stores[0])
		d.subscribe("valve/set")
		time.Sleep(time.Minute)
		d.setReceived(1, 2)
		found := d.connect(s.stores[1])
		wantSession(t, found, 1, 2)
		if found.Interrupted {
			t.Error("the session was resumed before its previous gateway had handed it over")
		}
	})
}
