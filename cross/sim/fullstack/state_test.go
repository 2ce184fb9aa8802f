package fullstack

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
)

// The other checks count records. These check what users act on: the latest value, who is online, and the commands that a
// device has got. The clients are in machines_test.go.

// checkState waits until the state is right, and then sends the clients away. A wrong state lasts, since nobody publishes.
func (s *site) checkState() {
	defer func() { s.floor.isClosed = true }()
	var err error
	for limit := time.Now().Add(time.Minute); ; time.Sleep(2 * time.Second) {
		if err = s.stateErr(); err == nil || time.Now().After(limit) {
			break
		}
	}
	if err != nil {
		s.t.Errorf("at %s, the site has settled, but its state is wrong:\n%v", formatClock(time.Now()), err)
	}
}

func (s *site) stateErr() error {
	upstream := s.readState()
	var errs []error
	for _, m := range s.floor.machines {
		errs = append(errs, s.machineErr(m, upstream))
	}
	for _, topic := range slices.Sorted(maps.Keys(s.floor.acked)) {
		acked := s.floor.acked[topic]
		if indexOf([]byte(upstream.last[topic])) < acked.value && !s.accept(s.lostStateExcuse(acked.span)) {
			errs = append(errs, fmt.Errorf("%s ends with %q upstream, but %d was acknowledged at %s", topic, upstream.last[topic], acked.value, formatClock(acked.to)))
		}
	}
	for i, d := range s.floor.dashboards {
		retained, err := s.readRetained(d.g)
		if i == 0 {
			s.excuseCrossed(upstream, retained)
		}
		errs = append(errs, err, upstream.compare("retained on "+d.g.name, retained))
		if !s.hasCounted(ignoredFsync) || !s.accept(s.lostStateExcuse(span{})) {
			errs = append(errs, upstream.compare("on the dashboard of "+d.g.name, d.last))
		}
	}
	s.counts["topics whose state was checked"] = len(upstream.current)
	return errors.Join(errs...)
}

func (s *site) machineErr(m *machine, upstream upstreamState) error {
	if !m.isOnline || m.isUnacked {
		return fmt.Errorf("%s does not get through", m.id)
	}
	if status := upstream.last[m.statusTopic()]; status != online && !s.accept(s.lostStateExcuse(m.onlineAt)) {
		return fmt.Errorf("%s has been connected since %s, but its last word is %q", m.id, formatClock(m.onlineAt.to), status)
	}
	for _, n := range slices.Sorted(maps.Keys(m.owed)) {
		if !m.received[n] && !s.accept(s.lostStateExcuse(span{from: m.owed[n].from})) {
			return fmt.Errorf("%s has not got command %d, which was acknowledged at %s", m.id, n, formatClock(m.owed[n].to))
		}
	}
	return nil
}

// upstreamState is the state of each topic according to its records upstream.
type upstreamState struct {
	last    map[string]string // the last record
	current map[string]string // the highest value of a counter, or the last status
}

func (s *site) readState() upstreamState {
	u := upstreamState{map[string]string{}, map[string]string{}}
	for _, r := range s.upstream.read(stateStream) {
		topic, value := string(r.Key), string(r.Value)
		u.last[topic] = value
		isCommand := strings.HasSuffix(topic, "/command")
		if !isCommand && indexOf(r.Value) >= indexOf([]byte(u.current[topic])) {
			u.current[topic] = value
		}
	}
	return u
}

// excuseCrossed takes an older value for the current one where the exception for QoS 0 allows it. All gateways and
// dashboards must still agree on it.
func (s *site) excuseCrossed(u upstreamState, retained map[string]string) {
	for topic := range s.floor.crossed {
		if value := retained[topic]; value != "" && value != u.current[topic] && s.accept(qos0Crossed) {
			u.current[topic] = value
		}
	}
}

// compare returns an error unless a client has the current value of each topic.
func (u upstreamState) compare(where string, values map[string]string) error {
	for _, topic := range slices.Sorted(maps.Keys(u.current)) {
		if values[topic] != u.current[topic] {
			return fmt.Errorf("%s is %q %s, want %q", topic, values[topic], where, u.current[topic])
		}
	}
	return nil
}

// readRetained returns the retained messages that a new subscriber gets from a gateway.
func (s *site) readRetained(g *gateway) (map[string]string, error) {
	c, _, err := s.connectFromFloor(g, connectPacket("", false))
	if err != nil {
		return nil, err
	}
	defer c.Close()
	values := map[string]string{}
	c.onMessage = func(p *packet.Publish) { values[string(p.Topic)] = string(p.Payload) }
	if err := c.subscribe("state/#"); err != nil {
		return nil, err
	}
	return values, c.idle(time.Second + s.roundTrips(4))
}

// checkRetainedForNew checks a message to a subscription that began after a value was acknowledged.
func (s *site) checkRetainedForNew(g *gateway, p *packet.Publish, acked put) {
	if !p.Retain {
		return
	}
	s.count("retained values checked during faults")
	if indexOf(p.Payload) < acked.value && !s.accept(s.lostStateExcuse(acked.span)) {
		s.t.Errorf("at %s, gateway %s retains %s for %s, but %d was acknowledged at %s",
			formatClock(time.Now()), g.name, p.Payload, p.Topic, acked.value, formatClock(acked.to))
	}
}

// checkSessionPresent checks that a machine finds its session on any gateway that admits it.
func (s *site) checkSessionPresent(m *machine, present bool) {
	if present || m.subscribedAt.to.IsZero() {
		return
	}
	if !s.accept(s.lostStateExcuse(m.subscribedAt)) {
		s.t.Errorf("at %s, %s is told that it has no session", formatClock(time.Now()), m.id)
	}
	m.subscribedAt = span{}
}

// lostStateExcuse returns the excuse under which a message or a session from the given period may be missing.
func (s *site) lostStateExcuse(during span) excuse {
	for _, stream := range []string{stateStream, metadata.TablePrefix + sessionsTable} {
		if s.onlyDiskLostWrites(metadata.PartitionID{Stream: stream}, during) {
			return stateOnLyingDisk
		}
	}
	return ""
}
