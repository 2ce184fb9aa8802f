package mqtt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/logreader/logtest"
)

// siteSessions holds the sessions of a site, which survive the failure of a gateway.
type siteSessions struct {
	mu     sync.Mutex
	states map[string]*session.State // by client ID
	open   map[string]bool
	saves  int
}

// gatewaySessions is the Store and the Appender of one gateway. Once it is marked as failed, it stores
// nothing more.
type gatewaySessions struct {
	*siteSessions
	logs   *store
	failed bool
}

func (s *gatewaySessions) AppendFrom(ctx context.Context, _ ingest.Sender, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed {
		return errFailed
	}
	return s.logs.Append(ctx, p, r, c, seq)
}

var errFailed = errors.New("this gateway has failed")

func (*gatewaySessions) Keys(context.Context, string) ([]session.KeyUse, error) { return nil, nil }

func (s *gatewaySessions) Open(_ context.Context, c *session.Client) (*session.State, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	state, known := s.states[c.Key]
	wasOpen := s.open[c.Key]
	s.open[c.Key] = true
	if !known || c.CleanStart {
		s.states[c.Key] = &session.State{}
		return nil, nil
	}
	state = copyState(state)
	state.Interrupted = state.Interrupted || wasOpen
	return state, nil
}

func (s *gatewaySessions) Save(_ context.Context, id string, state func() *session.State) error {
	now := state()
	if now == nil {
		return errors.New("the connection has ended")
	}
	return s.put(id, now, true)
}

func (s *gatewaySessions) Close(id string, e session.End) { s.put(id, e.State, false) }

func (s *gatewaySessions) Timeout(base time.Duration) time.Duration { return base }

func (s *gatewaySessions) Seconds() int64 { return time.Now().Unix() }

func (s *gatewaySessions) put(id string, state *session.State, open bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed {
		return errFailed
	}
	s.saves++
	s.states[id], s.open[id] = copyState(state), open
	return nil
}

func copyState(s *session.State) *session.State {
	if s == nil {
		return nil
	}
	c := *s
	c.Received, c.Published = slices.Clone(s.Received), maps.Clone(s.Published)
	return &c
}

// publisher is a client with a session that sends QoS 2 messages. When its gateway fails, it connects to
// another one and resends its unfinished messages, as the specification requires.
type publisher struct {
	*client
	t        *testing.T
	rng      *rand.Rand
	maxIDs   uint16
	same     bool // all messages have the same payload
	setsDup  bool // set DUP on resent messages
	sent     int
	inFlight []sentMessage // unfinished messages, in publish order
}

type sentMessage struct {
	id       uint16
	payload  []byte
	received bool // PUBREC has arrived
}

// publishNew publishes a message if a packet ID is free.
func (p *publisher) publishNew() {
	id := uint16(0)
	for i := range p.maxIDs { // use the lowest free ID, as some clients do
		if !slices.ContainsFunc(p.inFlight, func(f sentMessage) bool { return f.id == i+1 }) {
			id = i + 1
			break
		}
	}
	if id == 0 {
		return
	}
	f := sentMessage{id: id, payload: []byte("same")}
	if !p.same {
		f.payload = fmt.Append(nil, p.sent)
	}
	p.sent++
	p.inFlight = append(p.inFlight, f)
	p.send(&f, false)
}

// send sends the PUBLISH of a message, or its PUBREL after the PUBREC.
func (p *publisher) send(f *sentMessage, repeated bool) {
	if f.received {
		p.sendAck(packet.TypePubrel, f.id)
		return
	}
	p.publish("plant/a", 2, f.id, func(m *packet.Publish) { m.Payload, m.Dup = f.payload, repeated && p.setsDup })
}

// handleResponses handles all packets that have arrived.
func (p *publisher) handleResponses() {
	for {
		synctest.Wait()
		p.nc.SetReadDeadline(time.Now().Add(time.Millisecond))
		h, body, err := p.in.Next()
		if err != nil {
			return
		}
		var ack packet.Ack
		p.check(ack.Decode(p.v, body))
		i := slices.IndexFunc(p.inFlight, func(f sentMessage) bool { return f.id == ack.PacketID })
		switch {
		case i < 0:
			p.t.Fatalf("%s for unknown packet %d", h.Type, ack.PacketID)
		case h.Type == packet.TypePubrec && !ack.Reason.Failed():
			p.inFlight[i].received = true
			p.send(&p.inFlight[i], false)
		case h.Type == packet.TypePubcomp:
			p.inFlight = slices.Delete(p.inFlight, i, i+1)
		default:
			p.t.Fatalf("%s %+v", h.Type, ack)
		}
	}
}

// A gateway fails, or the connection breaks, at a random point between PUBLISH and PUBCOMP. Each QoS 2
// message is stored exactly once. The client reuses packet IDs immediately, even for messages with the same
// payload.
func TestQoS2ExactlyOnceAcrossGateways(t *testing.T) {
	seeds := 300
	if testing.Short() {
		seeds = 40
	}
	for seed := range uint64(seeds) {
		synctest.Test(t, func(t *testing.T) { runQoS2Client(t, seed) })
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
}

func runQoS2Client(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 6))
	site, logs := &siteSessions{states: map[string]*session.State{}, open: map[string]bool{}}, newStore()
	p := &publisher{t: t, rng: rng, maxIDs: uint16(1 + rng.IntN(4)), same: seed%2 == 0, setsDup: seed%3 > 0}
	var g *gateway
	var sessions *gatewaySessions
	startGateway := func() {
		sessions = &gatewaySessions{siteSessions: site, logs: logs}
		g = start(t, inMemory, func(c *setup) {
			c.Appender, c.Logs, c.Sessions, c.Limits.LingerTimeout = sessions, logs.Logs, sessions, time.Second
		})
	}
	connect := func() {
		p.client = g.dial(versions[seed%2])
		p.sendConnect("press-7", keepSession)
		for i := range p.inFlight {
			p.send(&p.inFlight[i], true)
		}
	}
	startGateway()
	connect()
	for range 60 {
		switch rng.IntN(11) {
		case 0: // the gateway fails; records that it has sent to the partition's leader may be committed
			site.mu.Lock()
			sessions.failed = true
			site.mu.Unlock()
			p.nc.Close()
			synctest.Wait()
			if rng.IntN(2) == 0 {
				logs.commitLate(metadata.PartitionID{Stream: "mqtt"}, rng.IntN(3), time.Duration(rng.IntN(5))*time.Second)
			}
			logs.dropUncommitted()
			startGateway()
			connect()
		case 1: // the network fails
			p.nc.Close()
			synctest.Wait()
			if rng.IntN(2) == 0 {
				logs.commit(-1)
			} else { // the commit is late
				time.AfterFunc(time.Duration(rng.IntN(10))*time.Second, func() { logs.commit(-1) })
			}
			connect()
		case 10: // the gateway stops, and the client connects to another one
			time.AfterFunc(100*time.Millisecond, func() { logs.commit(-1) })
			g.stop()
			p.nc.Close()
			startGateway()
			connect()
		case 2, 3, 4:
			p.publishNew()
		case 5, 6:
			synctest.Wait()
			logs.commit(1 + rng.IntN(3))
		default:
			p.handleResponses()
		}
	}
	for len(p.inFlight) > 0 {
		synctest.Sleep(2 * time.Second) // recovery.search waits
		logs.commit(-1)
		p.handleResponses()
	}
	p.nc.Close()
	g.stop()
	times := map[string]int{}
	stored := logs.records("mqtt")
	for _, r := range stored {
		times[string(bytes.Clone(r.Value))]++
	}
	if len(stored) != p.sent || (!p.same && len(times) != p.sent) {
		t.Errorf("seed %d: %d messages are stored as %d records with %d different payloads", seed, p.sent, len(stored), len(times))
	}
}

// dropUncommitted discards the uncommitted records, as a gateway failure would.
func (s *store) dropUncommitted() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending = nil
}

// A client that missed the PUBCOMP resends the PUBREL when it resumes its session. The response reports
// success, because the message is stored. In a new session, the packet ID is unknown.
func TestRepeatedPubrel(t *testing.T) {
	for _, v := range versions {
		for _, isNew := range []bool{true, false} {
			c := start(t).connect(v, "dev", func(p *packet.Connect) { p.CleanStart = isNew })
			c.sendAck(packet.TypePubrel, 7)
			want := packet.Success
			if isNew && v == packet.V5 {
				want = packet.PacketIdentifierNotFound
			}
			if ack := c.expectAck(packet.TypePubcomp); ack.PacketID != 7 || ack.Reason != want {
				t.Errorf("%s, new session %v: got %+v, want packet id 7, %s", v, isNew, ack, want)
			}
		}
	}
}

// The server can shut down even though records from two of a client's previous connections are uncommitted.
func TestStopWithUnackedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(c *setup) { c.Logs = nil })
		for id := range uint16(2) {
			c, _ := g.resume(packet.V311, "dev")
			c.publish("a", 2, id+1)
			g.store.await(1)
			c.nc.Close()
			time.Sleep(2 * commitWait)
		}
		g.stop()
	})
}

// A gateway does not accept resent QoS 2 messages while its search could miss their records, that is, while
// it cannot reach its site or their partition has no leader.
func TestSearchWaitsForSite(t *testing.T) {
	for _, cutOff := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			p := metadata.PartitionID{Stream: "mqtt"}
			site := &siteSessions{open: map[string]bool{"dev": true},
				states: map[string]*session.State{"dev": {Published: map[metadata.PartitionID]int64{p: 0}}}}
			leaderAt := time.Now().Add(recoverTimeout / 2)
			g := autoCommit(start(t, inMemory, func(c *setup) {
				c.Sessions = &gatewaySessions{siteSessions: site, failed: cutOff}
				c.Site = fakeSite{availableAt: leaderAt}
			}))
			c, _ := g.resume(packet.V311, "dev")
			if cutOff {
				c.expectClosed()
				return
			}
			c.publish("a", 2, 1)
			c.expectAck(packet.TypePubrec)
			if early := time.Until(leaderAt); early > 0 {
				t.Errorf("the message was accepted %s before the partition had a leader", early)
			}
		})
	}
}

// A gateway failed after storing two QoS 2 messages, and the site has lost the first. The second must still be
// recognized when the client resends it, and the operator learns that the first may be stored twice.
func TestSearchContinuesAfterGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := metadata.PartitionID{Stream: "mqtt"}
		log := new(logtest.Log)
		for id := range 2 {
			log.Append(batch.Record{Key: []byte("a"), Headers: []batch.RecordHeader{
				{Key: record.HeaderClient, Value: []byte("dev")}, {Key: "mqtt.id", Value: fmt.Appendf(nil, "%d.%x", id+1, id+1)}}})
		}
		log.Lose(0)
		s := &Server{config: Config{Logs: func(metadata.PartitionID) (fanout.Log, error) { return log, nil }}}
		var logged bytes.Buffer
		sessions := &gatewaySessions{siteSessions: &siteSessions{states: map[string]*session.State{}, open: map[string]bool{}}}
		r := newRecovery(s, sessions, loglimit.New(slog.New(slog.NewTextHandler(&logged, nil))))
		var found exchanges
		await.NoError(t, r.search(t.Context(), "dev", "dev", &session.State{Published: map[metadata.PartitionID]int64{p: 0}}, &found))
		if got := slices.Collect(maps.Keys(found.ids)); !slices.Equal(got, []uint16{2}) {
			t.Errorf("recovered the packet IDs %v, want only 2", got)
		}
		if !strings.Contains(logged.String(), "may be stored twice") {
			t.Errorf("got the log %q, want a warning about duplicates", &logged)
		}
	})
}
