package mqttsink

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/packet"
	"cistern/segstore/batch"
)

// unreliableBroker is a broker that switches to a different fault every few minutes. Its fields are guarded
// by the broker's mu.
type unreliableBroker struct {
	*broker
	random       *rand.Rand
	reliableFrom time.Time // no faults after this time
	current      string    // current fault, "mixed" or "good"
	until        time.Time // when current changes
	// failed records, for each value, the length of accepted each time the broker failed it.
	failed map[string][]int
	// faults holds the length of accepted each time the broker gave no definite response to a message.
	faults []int
}

// behavior returns the current fault, or "good".
func (b *unreliableBroker) behavior() string {
	if !time.Now().Before(b.reliableFrom) {
		return "good"
	}
	if !time.Now().Before(b.until) {
		all := []string{"good", "good", "mixed", "mixed", "unreachable", "rejects connections", "closes the connection", "does not respond", "unspecified error", "busy"}
		b.current, b.until = all[b.random.IntN(len(all))], time.Now().Add(time.Duration(1+b.random.IntN(12*60))*time.Second)
	}
	if b.current == "mixed" && b.random.IntN(5) > 0 {
		return "good"
	}
	if b.current == "mixed" {
		return []string{"closes the connection", "does not respond", "unspecified error", "busy"}[b.random.IntN(4)]
	}
	return b.current
}

func (b *unreliableBroker) dial(context.Context, string, string) (net.Conn, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.behavior() == "unreachable" {
		return nil, errors.New("no route to host")
	}
	ours, theirs := net.Pipe()
	go b.serve(theirs)
	return sinktest.Buffered(ours, 0), nil
}

// behaviorFor returns the fault to apply to one message. A record that keeps failing while others are
// accepted in between counts as rejected, and that must not happen by chance. A record therefore fails in at
// most two such gaps. The sink may count each gap twice, because it handles the responses of two flows in
// arbitrary order.
func (b *unreliableBroker) behaviorFor(value string) string {
	now, gaps := b.behavior(), b.failed[value]
	if now == "good" || slices.Contains(gaps, len(b.accepted)) {
		return now
	}
	if 2*(len(gaps)+1) >= PoisonFailures {
		return "good"
	}
	b.failed[value] = append(gaps, len(b.accepted))
	return now
}

func (b *unreliableBroker) respond(p *packet.Publish) reply {
	behavior := b.behaviorFor(string(p.Payload))
	if topic := string(p.Topic); behavior != "good" || topic == "closing" || topic == "ignored" {
		b.faults = append(b.faults, len(b.accepted))
	}
	switch behavior {
	case "closes the connection", "unreachable":
		return reply{end: true}
	case "does not respond":
		return reply{}
	case "unspecified error":
		return puback(p, packet.UnspecifiedError)
	case "busy", "rejects connections":
		return disconnect(packet.ServerBusy)
	}
	switch topic := string(p.Topic); {
	case strings.HasPrefix(topic, "denied"):
		return puback(p, packet.NotAuthorized)
	case strings.HasPrefix(topic, "closing"):
		return reply{end: true}
	case strings.HasPrefix(topic, "ignored"):
		return reply{}
	}
	return puback(p, packet.Success)
}

// For an hour the broker has all kinds of faults. Afterwards, all the records that it accepts arrive in
// order, with their original timestamps. Only the records that it never accepts are dead-lettered.
func TestUnreliableBroker(t *testing.T) {
	seeds := []uint64{1, 2, 3}
	if testing.Short() {
		seeds = seeds[:1]
	}
	if s := os.Getenv("CISTERN_DRAIN_SEEDS"); s != "" {
		n, _ := strconv.Atoi(s)
		for i := range n {
			seeds = append(seeds, uint64(10+i))
		}
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { drainToUnreliableBroker(t, seed) }) })
	}
}

func drainToUnreliableBroker(t *testing.T, seed uint64) {
	b := &unreliableBroker{broker: &broker{t: t, connack: acceptConnect}, random: rand.New(rand.NewPCG(seed, 0)), reliableFrom: time.Now().Add(time.Hour),
		failed: map[string][]int{}}
	b.connack = func(n int, p *packet.Connect) reply {
		if b.behavior() == "rejects connections" {
			return connack(p.Version, packet.ServerUnavailable, nil)
		}
		return acceptConnect(n, p)
	}
	b.reply = b.respond
	logs := []*sinktest.Log{sinktest.NewLog("s", 0), sinktest.NewLog("s", 1)}
	for _, l := range logs {
		l.Key = func(o int64) []byte {
			switch {
			case o%50 == 17:
				return []byte("denied")
			case o == 100:
				return []byte("closing")
			case o == 200:
				return []byte("ignored")
			}
			return fmt.Append(nil, "plant/", l.ID.Partition)
		}
	}
	s, err := New(Config{URL: "mqtt://broker", ClientID: "c", QoS: 1, Window: windowSize, Logger: sinktest.Logger(), Dial: b.dial})
	if err != nil {
		t.Fatal(err)
	}
	g := sinktest.Start(t, s, sinktest.Setup{}, logs...)
	times, random := map[string]string{}, rand.New(rand.NewPCG(seed, 1))
	for time.Now().Before(b.reliableFrom.Add(time.Minute)) {
		for _, l := range logs {
			l.AppendRecords(t, 1+random.IntN(4), func(r *batch.Record) { times[string(r.Value)] = fmt.Sprint(r.Timestamp) })
		}
		time.Sleep(time.Duration(random.IntN(20_000)) * time.Millisecond)
	}
	for range 30 { // the last rejected records may need a few more failures
		time.Sleep(time.Minute)
	}
	g.AwaitDrained(nil, logs...)
	g.Stop()
	b.compare(t, g, logs, times)
}

// compare checks the logs against the records that have arrived and those in the dead-letter queue.
func (b *unreliableBroker) compare(t *testing.T, g *sinktest.Gateway, logs []*sinktest.Log, times map[string]string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.checkRepeats(t)
	var deadLetters []string
	for _, l := range logs {
		var want, got []string
		for o := range l.HighWatermark() {
			if strings.HasPrefix(string(l.Key(o)), "plant") {
				want = append(want, string(l.Value(o)))
			} else {
				deadLetters = append(deadLetters, fmt.Sprintf("%s@%d-%d", l.ID, o, o))
			}
		}
		for _, m := range b.accepted {
			if strings.HasPrefix(m.value, l.ID.String()+"@") {
				got = append(got, m.value)
			}
			if m.user["cistern.time"] != times[m.value] {
				t.Errorf("%q: got time %s, want %s", m.value, m.user["cistern.time"], times[m.value])
			}
		}
		if once := withoutRepeats(got); !slices.Equal(once, want) {
			i := 0
			for i < min(len(once), len(want)) && once[i] == want[i] {
				i++
			}
			t.Errorf("%s: the broker has %d records, want %d; from position %d on it has %q, want %q",
				l.ID, len(once), len(want), i, once[i:min(i+8, len(once))], want[i:min(i+8, len(want))])
		}
		t.Logf("%s: %d records, %d repeated", l.ID, len(want), len(got)-len(want))
	}
	slices.Sort(deadLetters)
	names := g.DLQ.Names()
	for i, name := range names {
		names[i], _, _ = strings.Cut(name, " ") // the reason
	}
	if !slices.Equal(names, deadLetters) {
		t.Errorf("dead-lettered: got %v, want %v", names, deadLetters)
	}
}

// checkRepeats checks that a record has arrived again only if its previous copy was within a window of a fault
// (at-least-once-upstream). The caller holds b.mu.
func (b *unreliableBroker) checkRepeats(t *testing.T) {
	previous := map[string]int{}
	for i, m := range b.accepted {
		before, isRepeat := previous[m.value]
		previous[m.value] = i
		isNear := func(fault int) bool { return fault <= i && max(fault-before, before-fault) <= windowSize }
		if isRepeat && !slices.ContainsFunc(b.faults, isNear) {
			t.Errorf("%q: messages %d and %d are the same record, without a fault near the first", m.value, before, i)
		}
	}
}
