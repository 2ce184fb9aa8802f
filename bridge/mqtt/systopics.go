package mqtt

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

// The topics under $SYS/broker have the same names and meanings as in Mosquitto, for the benefit of broker
// monitoring tools. Their values describe this gateway only. They are not stored, and match only filters that
// start with $SYS.
const (
	sysPrefix   = "$SYS/broker/"
	sysInterval = 15 * time.Second // between updates

	// ConnectionPrefix is the prefix of the topics in Bridges.SysStates.
	ConnectionPrefix = sysPrefix + "connection/"
	// connectionInterval is how often their states are checked.
	connectionInterval = 250 * time.Millisecond
)

// sysTopics publishes the topics under $SYS.
type sysTopics struct {
	s      *Server
	topics map[string]func() string // returns the current value, by topic without sysPrefix
	last   map[string]string        // the most recently published values; used only by run

	mu    sync.Mutex
	loads []*load
	// states holds the published values of Bridges.SysStates. New subscribers get these rather than the live
	// values. Otherwise they could see a state that came and went between two checks, and never learn that it
	// had ended.
	states map[string]string
}

func newSysTopics(s *Server) *sysTopics {
	y := &sysTopics{s: s, topics: map[string]func() string{}, last: map[string]string{}}
	y.topics["version"] = func() string { return "cistern " + s.config.Version }
	y.topics["uptime"] = func() string { return fmt.Sprintf("%d seconds", time.Since(s.startTime)/time.Second) }
	y.addCounts()
	y.addLoads()
	y.states = map[string]string{}
	for topic := range s.bridgeStates() {
		y.topics[strings.TrimPrefix(topic, sysPrefix)] = func() string {
			y.mu.Lock()
			defer y.mu.Unlock()
			return y.states[topic]
		}
	}
	return y
}

func (t *sysTopics) addCounts() {
	s := t.s
	n := t.s.count
	counts := map[string]func() int{
		"clients/connected":   func() int { now, _ := s.clientCounts(); return now },
		"clients/maximum":     func() int { _, maximum := s.clientCounts(); return maximum },
		"subscriptions/count": func() int { return s.fanout.Subscriptions() },
	}
	if sessions, ok := s.sessions.(session.Counter); ok {
		counts["clients/disconnected"] = func() int { offline, _ := sessions.Count(); return offline }
		counts["clients/expired"] = func() int { _, expired := sessions.Count(); return expired }
		counts["clients/total"] = func() int { offline, _ := sessions.Count(); return offline + counts["clients/connected"]() }
	}
	if retained, ok := s.config.Retained.(interface{ Count() int }); ok {
		counts["retained messages/count"] = retained.Count
		counts["messages/stored"] = retained.Count
	}
	for name, count := range counts {
		t.topics[name] = func() string { return strconv.Itoa(count()) }
	}
	for name, count := range map[string]func() uint64{
		"messages/received":         n.packetsIn.Get,
		"messages/sent":             n.packetsOut.Get,
		"bytes/received":            n.bytesIn.Get,
		"bytes/sent":                n.bytesOut.Get,
		"publish/messages/received": n.publishes,
		"publish/messages/sent":     n.delivered.Get,
		"publish/messages/dropped":  func() uint64 { return n.dropped.Get() + n.deliveryDropped.Get() },
		"publish/bytes/received":    n.receivedBytes.Get,
	} {
		t.topics[name] = func() string { return strconv.FormatUint(count(), 10) }
	}
}

// clientCounts returns the number of connected clients, and the peak since startup.
func (s *Server) clientCounts() (now, maximum int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.clients), s.maxClients
}

// publishes returns the number of PUBLISH packets received from clients.
func (c *counters) publishes() (sum uint64) {
	for _, received := range c.received {
		sum += received.Get()
	}
	return sum
}

// load holds moving averages of a counter's increase per minute.
type load struct {
	count     func() uint64
	last      uint64 // count at the last update
	perMinute [len(loadMinutes)]float64
}

var loadMinutes = [...]int{1, 5, 15}

func (t *sysTopics) addLoads() {
	n := t.s.count
	for name, count := range map[string]func() uint64{
		"messages/received": n.packetsIn.Get,
		"messages/sent":     n.packetsOut.Get,
		"bytes/received":    n.bytesIn.Get,
		"bytes/sent":        n.bytesOut.Get,
		"publish/received":  n.publishes,
		"publish/sent":      n.delivered.Get,
		"connections":       n.connects.Get,
	} {
		l := &load{count: count}
		t.loads = append(t.loads, l)
		for i, minutes := range loadMinutes {
			t.topics[fmt.Sprintf("load/%s/%dmin", name, minutes)] = func() string {
				t.mu.Lock()
				defer t.mu.Unlock()
				return fmt.Sprintf("%.2f", l.perMinute[i])
			}
		}
	}
}

// update folds the most recent sysInterval into the averages.
func (l *load) update() {
	now := l.count()
	rate := float64(now-l.last) * float64(time.Minute/sysInterval)
	l.last = now
	for i, minutes := range loadMinutes {
		keep := math.Exp(-sysInterval.Minutes() / float64(minutes))
		l.perMinute[i] = rate + keep*(l.perMinute[i]-rate)
	}
}

// run publishes changed values to their subscribers until ctx is canceled.
func (t *sysTopics) run(ctx context.Context) {
	tick := time.NewTicker(sysInterval)
	defer tick.Stop()
	for chans.Await(ctx, tick.C) == nil {
		t.mu.Lock()
		for _, l := range t.loads {
			l.update()
		}
		t.mu.Unlock()
		for name, value := range t.topics {
			if topic := sysPrefix + name; strings.HasPrefix(topic, ConnectionPrefix) || !t.s.fanout.Wants(topic) {
				continue
			}
			if v := value(); v != t.last[name] {
				t.last[name] = v
				t.s.fanout.Publish(sysMessage(sysPrefix+name, v))
			}
		}
	}
}

func (s *Server) bridgeStates() map[string]func() string {
	if s.config.Bridges == nil {
		return nil
	}
	return s.config.Bridges.SysStates()
}

// watchConnection publishes every change to a topic in Bridges.SysStates until ctx is canceled. Monitoring
// tools need these changes sooner than sysInterval.
func (t *sysTopics) watchConnection(ctx context.Context, topic string, state func() string) {
	for last := ""; ctx.Err() == nil; _ = retry.Sleep(ctx, retry.UntilNext(connectionInterval)) {
		if now := state(); now != last {
			last = now
			t.mu.Lock()
			t.states[topic] = now
			t.mu.Unlock()
			t.s.fanout.Publish(sysMessage(topic, now))
		}
	}
}

func sysMessage(topic, value string) *record.Message {
	return &record.Message{Topic: topic, Payload: []byte(value), Retain: true, Time: time.Now(), Size: record.Overhead + len(topic) + len(value)}
}

// retained returns the retained messages and the topics under $SYS, or nil if the server has no retained messages.
func (s *Server) retained() fanout.Retained {
	if s.config.Retained == nil {
		return nil
	}
	return retainedAndSys{s.config.Retained, s.sysTopics}
}

// retainedAndSys adds the current values of the $SYS topics to the retained messages.
type retainedAndSys struct {
	fanout.Retained
	sysTopics *sysTopics
}

func (r retainedAndSys) Match(filter string) (topics []string) {
	if !strings.HasPrefix(filter, "$") {
		return r.Retained.Match(filter)
	}
	for _, name := range slices.Sorted(maps.Keys(r.sysTopics.topics)) {
		if packet.Match(filter, sysPrefix+name) && r.sysTopics.topics[name]() != "" {
			topics = append(topics, sysPrefix+name)
		}
	}
	return topics
}

func (r retainedAndSys) Get(topic string) *record.Message {
	name, isSys := strings.CutPrefix(topic, sysPrefix)
	if !isSys {
		return r.Retained.Get(topic)
	}
	return sysMessage(topic, r.sysTopics.topics[name]())
}
