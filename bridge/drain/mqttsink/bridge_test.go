package mqttsink

import (
	"context"
	"crypto/tls"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// logOf returns a log with one record for each "KEY VALUE [HEADER=VALUE...]", all stored an hour ago.
func logOf(t *testing.T, stream string, records ...string) *sinktest.Log {
	return appendTo(t, sinktest.NewLog(stream, 0), records...)
}

func appendTo(t *testing.T, log *sinktest.Log, records ...string) *sinktest.Log {
	first := log.EndOffset()
	log.AppendRecords(t, len(records), func(r *batch.Record) {
		words := strings.Split(records[r.Offset-first], " ")
		r.Key, r.Value, r.Headers, r.Timestamp = []byte(words[0]), []byte(words[1]), nil, time.Now().Add(-time.Hour).UnixMilli()
		for _, header := range words[2:] {
			name, value, _ := strings.Cut(header, "=")
			r.Headers = append(r.Headers, batch.RecordHeader{Key: name, Value: []byte(value)})
		}
	})
	return log
}

// published is a message as a broker has received it.
type published struct {
	topic, value string
	qos          byte
	retain       bool
}

func publishedOf(p *packet.Publish) published {
	return published{topic: string(p.Topic), value: string(p.Payload), qos: p.QoS, retain: p.Retain}
}

// newRecordingBroker returns a broker that accepts every message, and a list in which it records them.
func newRecordingBroker(t *testing.T) (*broker, *[]published) {
	b, all := newBroker(t), new([]published)
	b.reply = func(p *packet.Publish) reply {
		*all = append(*all, publishedOf(p))
		switch p.QoS {
		case 0:
			return reply{}
		case 2:
			return pubrec(p, packet.Success)
		}
		return puback(p, packet.Success)
	}
	return b, all
}

// bridgeLog is a Log whose records may be gone.
type bridgeLog struct {
	*sinktest.Log
	start  atomic.Int64
	lost   int64 // the offset of a batch of one record that the disk has lost, or 0
	isLate bool
}

func (l *bridgeLog) IsLate(int64) bool { return l.isLate }

func (l *bridgeLog) StartOffset() int64 { return l.start.Load() }

func (l *bridgeLog) EndsBefore(context.Context, int64) bool { return false }

// EndOffsetForEpoch treats the first record as all that is left of the epoch lostEpoch.
func (l *bridgeLog) EndOffsetForEpoch(epoch int32) (int32, int64, bool) {
	return epoch, 1, epoch == lostEpoch
}

const lostEpoch = 77

func (l *bridgeLog) Read(offset int64, buf []byte, maxBytes int) ([]byte, error) {
	if offset < l.StartOffset() {
		return buf, segstore.ErrOffsetOutOfRange
	}
	if l.lost > 0 && offset == l.lost {
		return buf, &segstore.CorruptError{FirstOffset: offset, LastOffset: offset, Cause: batch.ErrChecksum}
	}
	if offset < l.lost {
		maxBytes = 1 // a read ends before the lost batch
	}
	return l.Log.Read(offset, buf, maxBytes)
}

var sendAll = topicmap.Rules{{Filter: "#", Direction: topicmap.Out, QoS: 1}}

// newBridge returns a bridge for logs that are numbered from 0.
func newBridge(t *testing.T, broker Config, c BridgeConfig, logs ...*bridgeLog) *Bridge {
	broker.QoS = 2
	var partitions []metadata.PartitionID
	for _, log := range logs {
		partitions = append(partitions, log.Partition())
	}
	c.Partitions = func() []metadata.PartitionID { return partitions }
	c.OpenLog = func(p metadata.PartitionID) (Log, error) { return logs[p.Partition], nil }
	if c.Retained == nil {
		c.Retained = func(func(*record.Message) bool) {}
	}
	c.IsUnrelated = func(stream string) bool { return stream == "unrelated" }
	b, err := NewBridge(broker, c)
	await.NoError(t, err)
	return b
}

// runBridge runs a bridge with short delays for one log, until the test ends.
func runBridge(t *testing.T, broker Config, c BridgeConfig, log *bridgeLog) *Bridge {
	b := newBridge(t, broker, c, log)
	b.sink.Backoff = retry.Backoff{Min: time.Millisecond, Max: time.Millisecond}
	b.sink.timing.suspect, b.sink.suspects.minTime = time.Millisecond, 0
	b.sink.throttle.pause, b.sink.throttle.minLimit = time.Millisecond, 10_000
	var running sync.WaitGroup
	running.Go(func() { b.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return b
}

// appendLive appends records once the bridge is connected, and waits until it has passed them.
func (b *Bridge) appendLive(t *testing.T, log *bridgeLog, records ...string) {
	t.Helper()
	await.True(t, func() bool { return b.sink.Uplink().Ups > 0 }, "the connection")
	appendTo(t, log.Log, records...)
	await.True(t, func() bool { return b.Positions()[log.Partition()].Offset == log.EndOffset() }, "the end of the log")
}

func TestBridgeSendsOnlyItsTopics(t *testing.T) {
	b, got := newRecordingBroker(t)
	log := &bridgeLog{Log: sinktest.NewLog("s", 0)}
	bridge := runBridge(t, b.config(), BridgeConfig{Omits: []string{"self"}, Topics: topicmap.Rules{
		{Filter: "#", Direction: topicmap.Out, QoS: 2, LocalPrefix: "up/"},
		{Filter: "#", Direction: topicmap.Out, LocalPrefix: "aws/", RemotePrefix: "$aws/"},
		{Filter: "down", Direction: topicmap.In},
	}}, log)
	bridge.appendLive(t, log, "up/a 0 mqtt.qos=2 cistern.site=site unit=bar", "key 1 mqtt.topic=up/b mqtt.qos=0", "aws/shadow 2 mqtt.qos=2",
		"up/a 3 mqtt.expiry=60", "up/a 4 cistern.bridge=self", "up/a 5 cistern.replayed=r",
		"down 6", "up/$SYS/x 7", "up/cistern.status/site/a 8", "up/ 9", "up/+ 10", "up/a 11 cistern.bridge=other")
	b.mu.Lock()
	defer b.mu.Unlock()
	want := []published{
		{topic: "a", value: "0", qos: 2},
		{topic: "b", value: "1", qos: 0},
		{topic: "$aws/shadow", value: "2", qos: 0},
		{topic: "a", value: "11", qos: 1},
	}
	if !slices.Equal(*got, want) {
		t.Errorf("messages:\n got %+v\nwant %+v", *got, want)
	}
	if got := b.accepted[0].user; !maps.Equal(got, map[string]string{"unit": "bar"}) {
		t.Errorf("first message: got the user properties %v, want only the device's", got)
	}
	if got := b.accepted[len(b.accepted)-1].user; len(got) > 0 {
		t.Errorf("last message: got the user properties %v, want none", got)
	}
	if got, want := bridge.Status(), (status.BridgeOutbound{Sent: 4, Unqueued: 1, Denied: 3}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// Of the records that an outage in the site has delayed, those at QoS 0 are sent only if they are retained or queued.
func TestBridgeDropsLateQoS0(t *testing.T) {
	for queueQoS0, want := range map[bool][]string{false: {"reliable", "state"}, true: {"toggle", "reliable", "state"}} {
		b, all := newRecordingBroker(t)
		log := &bridgeLog{Log: sinktest.NewLog("s", 0), isLate: true}
		bridge := runBridge(t, b.config(), BridgeConfig{Topics: sendAll, QueueQoS0: queueQoS0}, log)
		bridge.appendLive(t, log, "a toggle mqtt.qos=0", "a reliable", "b state mqtt.qos=0 mqtt.retain=1", "c end")
		b.mu.Lock()
		var got []string
		for _, p := range (*all)[:len(*all)-1] {
			got = append(got, p.value)
		}
		b.mu.Unlock()
		if !slices.Equal(got, want) {
			t.Errorf("with QueueQoS0 %t: got %q, want %q", queueQoS0, got, want)
		}
	}
}

// What is sent of the records that precede a connection.
func TestBridgeAfterOutage(t *testing.T) {
	partition := metadata.PartitionID{Stream: "s"}
	for name, c := range map[string]struct {
		BridgeConfig
		start, missed int64
		want          string
	}{
		"default":                {want: "one now two end"},
		"queue_qos0":             {BridgeConfig: BridgeConfig{QueueQoS0: true}, want: "one zero old now two end"},
		"clean session":          {BridgeConfig: BridgeConfig{CleanSession: true, QueueQoS0: true}, want: "now end"},
		"gap":                    {start: 4, missed: 4, want: "two end"},
		"gap in a clean session": {BridgeConfig: BridgeConfig{CleanSession: true}, start: 4, want: "end"},
		"resumed":                {BridgeConfig: BridgeConfig{Positions: map[metadata.PartitionID]Position{partition: {Offset: 4}}}, want: "two end"},
		"unclean election":       {BridgeConfig: BridgeConfig{Positions: map[metadata.PartitionID]Position{partition: {Offset: 5, Epoch: lostEpoch}}}, want: "now two end"},
	} {
		t.Run(name, func(t *testing.T) {
			b, messages := newRecordingBroker(t)
			cfg := b.config()
			c.IsRetained = func(m *record.Message) bool { return m.Offset == 3 }
			log := &bridgeLog{Log: logOf(t, "s", "a one", "a zero mqtt.qos=0", "r old mqtt.qos=0 mqtt.retain=1", "r now mqtt.qos=0 mqtt.retain=1", "a two")}
			log.start.Store(c.start)
			c.Topics = sendAll
			bridge := runBridge(t, cfg, c.BridgeConfig, log)
			bridge.appendLive(t, log, "a end")
			b.mu.Lock()
			defer b.mu.Unlock()
			var got []string
			for _, m := range *messages {
				got = append(got, m.value)
			}
			if missed := bridge.Status().Missed; strings.Join(got, " ") != c.want || missed != c.missed {
				t.Errorf("got %s with %d missed, want [%s] with %d", got, missed, c.want, c.missed)
			}
			if bridge.IsPending(&record.Message{Partition: partition, Offset: 3}) {
				t.Error("the retained value would still win over the broker's")
			}
		})
	}
}

// With retain = false, the broker still gets the values that have changed during an outage, and only those.
func TestBridgeWithoutRetainSendsChangedValues(t *testing.T) {
	b, got := newRecordingBroker(t)
	log := &bridgeLog{Log: logOf(t, "s", "a sent mqtt.qos=0 mqtt.retain=1", "b dropped mqtt.qos=0 mqtt.retain=1")}
	p := log.Partition()
	retained := []*record.Message{{Topic: "a", Payload: []byte("sent"), Partition: p}, {Topic: "b", Payload: []byte("dropped"), Partition: p, Offset: 1}}
	c := BridgeConfig{Topics: sendAll, Retained: slices.Values(retained), Positions: map[metadata.PartitionID]Position{p: {Offset: 2, Dropped: 1}}}
	runBridge(t, b.config(), c, log).appendLive(t, log, "c end")
	b.mu.Lock()
	defer b.mu.Unlock()
	want := []published{{topic: "b", value: "dropped", qos: 0}, {topic: "c", value: "end", qos: 1}}
	if !slices.Equal(*got, want) {
		t.Errorf("got %+v, want %+v", *got, want)
	}
}

// During an outage, a deleted record is a gap only if a message was waiting.
func TestBridgeGapNeedsWaitingMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{URL: "mqtt://broker", Logger: sinktest.Logger(), Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}}
		log := &bridgeLog{Log: logOf(t, "s", "other 0", "up 1 mqtt.qos=0", "up 2")}
		b := runBridge(t, cfg, BridgeConfig{Topics: topicmap.Rules{{Filter: "up", Direction: topicmap.Out, QoS: 1}}}, log)
		for start, want := range []int64{0, 0, 0, 1} {
			log.start.Store(int64(start))
			time.Sleep(time.Minute)
			if got := b.Status().Missed; got != want {
				t.Errorf("with the log starting at %d: got %d missed, want %d", start, got, want)
			}
		}
	})
}

// However the broker refuses one message, the others arrive.
func TestBridgePassesRefusedMessage(t *testing.T) {
	for name, refusal := range map[string]func(*packet.Publish) reply{
		"denied": func(p *packet.Publish) reply { return puback(p, packet.NotAuthorized) },
		"closes": func(*packet.Publish) reply { return reply{end: true} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBroker(t)
			b.reply = func(p *packet.Publish) reply {
				if string(p.Topic) == "bad" {
					return refusal(p)
				}
				return puback(p, packet.Success)
			}
			log := &bridgeLog{Log: logOf(t, "s", "a 0", "bad 1", "$omitted 2", "a 3")}
			bridge := runBridge(t, b.config(), BridgeConfig{Topics: sendAll}, log)
			bridge.appendLive(t, log, "a 4")
			if got, denied := withoutRepeats(b.values()), bridge.Status().Denied; !slices.Equal(got, []string{"0", "3", "4"}) || denied != 1 {
				t.Errorf("got %q and %d denied, want 0, 3, 4 and 1", got, denied)
			}
		})
	}
}

// A closed schedule is an outage.
func TestBridgeOutsideSchedule(t *testing.T) {
	var hour atomic.Int64
	window, err := pace.ParseWindow("02:00-05:00")
	await.NoError(t, err)
	limiter := pace.New(pace.Config{Schedule: []pace.Window{window}, Now: func() time.Time { return time.Date(2027, 1, 1, int(hour.Load()), 0, 0, 0, time.Local) }})
	defer limiter.Close()
	b, got := newRecordingBroker(t)
	log := &bridgeLog{Log: sinktest.NewLog("s", 0)}
	bridge := runBridge(t, b.config(), BridgeConfig{Topics: sendAll, Limiter: limiter}, log)
	bridge.appendLive(t, log, "$omitted 0")
	appendTo(t, log.Log, "a 1 mqtt.qos=0", "a 2")
	await.True(t, func() bool { return bridge.Status().Limited == pace.ClosedSchedule }, "the pause")
	hour.Store(3)
	limiter.Poll()
	bridge.appendLive(t, log, "a 3")
	b.mu.Lock()
	defer b.mu.Unlock()
	want := []published{{topic: "a", value: "2", qos: 1}, {topic: "a", value: "3", qos: 1}}
	if !slices.Equal(*got, want) {
		t.Errorf("got %+v, want %+v", *got, want)
	}
}

// A record that may be out of order keeps its retain flag only if it is the current value.
func TestRetainFlag(t *testing.T) {
	const flag = " mqtt.retain=1"
	records := []string{"a old" + flag, "a now" + flag, "a now", "a now cistern.replayed=x" + flag, "key now mqtt.topic=a" + flag}
	type retained struct{ old, current, withoutFlag, replayed, otherKey bool } // one for each record
	for stream, want := range map[string]retained{
		"s":                                    {old: true, current: true},
		metadata.OrphanName(1, "s"):            {current: true},
		metadata.OrphanPrefix + "retry-1-01.s": {current: true},
	} {
		b, got := newRecordingBroker(t)
		cfg := b.config()
		cfg.Retain, cfg.Current = true, func(topic string, payload []byte) bool { return topic == "a" && string(payload) == "now" }
		log := logOf(t, stream, records...)
		drainQuickly(start(t, cfg, log), log)
		m := *got
		if len(m) != len(records) {
			t.Fatalf("stream %s: got %+v, want %d messages", stream, m, len(records))
		}
		flags := retained{old: m[0].retain, current: m[1].retain, withoutFlag: m[2].retain, replayed: m[3].retain, otherKey: m[4].retain}
		if flags != want {
			t.Errorf("stream %s: got the retain flags %+v, want %+v", stream, flags, want)
		}
	}
}

// Records on a topic that the broker denies both with and without the flag are dead-lettered, and other
// topics keep the flag.
func TestDeniedTopicKeepsRetainFlagOn(t *testing.T) {
	b, retained := newBroker(t), 0
	b.reply = func(p *packet.Publish) reply {
		if string(p.Topic) == "denied" {
			return puback(p, packet.NotAuthorized)
		}
		if p.Retain {
			retained++
		}
		return puback(p, packet.Success)
	}
	cfg := b.config()
	cfg.Retain, cfg.Window = true, 1
	log := logOf(t, "s", "denied 0 mqtt.retain=1", "denied 1 mqtt.retain=1", "a 2 mqtt.retain=1")
	g := start(t, cfg, log)
	uplink := drainQuickly(g, log).Uplink
	if got := g.DLQ.Names(); len(got) != 2 || retained == 0 || len(uplink.Fallbacks) > 0 {
		t.Errorf("got %q in the dead-letter queue, %d retained messages and the fallbacks %v; want two, one and none", got, retained, uplink.Fallbacks)
	}
}

// No matter how a broker rejects retained messages, all records arrive, without the flag.
func TestBrokerWithoutRetainedMessages(t *testing.T) {
	for name, rejection := range map[string]func(p *packet.Publish) reply{
		"announced":  nil,
		"DISCONNECT": func(*packet.Publish) reply { return disconnect(packet.RetainNotSupported) },
		"policy":     func(p *packet.Publish) reply { return puback(p, packet.NotAuthorized) },
		"closes":     func(*packet.Publish) reply { return reply{end: true} },
	} {
		t.Run(name, func(t *testing.T) {
			b := newBroker(t)
			b.reply = func(p *packet.Publish) reply {
				if p.Retain {
					return rejection(p)
				}
				return puback(p, packet.Success)
			}
			want := drain.NoRetain
			if rejection == nil {
				want = ""
				b.connack = func(int, *packet.Connect) reply {
					return connack(packet.V5, packet.Success, map[packet.Property]uint32{packet.RetainAvailable: 0})
				}
			}
			cfg := b.config()
			cfg.Retain = true
			s := sink(t, cfg)
			s.timing.suspect = time.Millisecond
			log := logOf(t, "s", "a 0 mqtt.retain=1", "a 1 mqtt.retain=1", "a 2 mqtt.retain=1")
			g := sinktest.Start(t, s, sinktest.Setup{}, log)
			uplink := drainQuickly(g, log).Uplink
			if got := withoutRepeats(b.values()); !slices.Equal(got, []string{"0", "1", "2"}) || uplink.FallbackNames() != want {
				t.Errorf("got %q with the fallbacks %q, want all three with %q", got, uplink.FallbackNames(), want)
			}
		})
	}
}

// A broker that hangs up on each TLS handshake gets about one a minute.
func TestRefusedBridgeBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var attempts atomic.Int64
		cfg := Config{URL: "mqtts://broker", Protocol: client.V311, TLS: func() *tls.Config { return new(tls.Config) }, Logger: sinktest.Logger()}
		cfg.Dial = func(context.Context, string, string) (net.Conn, error) {
			attempts.Add(1)
			return nil, io.EOF
		}
		runBridge(t, cfg, BridgeConfig{Topics: sendAll}, &bridgeLog{Log: sinktest.NewLog("s", 0)})
		time.Sleep(10 * time.Minute)
		if n := attempts.Load(); n < 10 || n > 30 {
			t.Errorf("got %d attempts in ten minutes, want 10 to 30", n)
		}
	})
}

// A stream that the routes keep apart can have a gap only in the records from before this config.
func TestBridgeGapInUnrelatedStream(t *testing.T) {
	b, _ := newRecordingBroker(t)
	log := &bridgeLog{Log: logOf(t, "unrelated", "a 0")}
	log.start.Store(1)
	bridge := runBridge(t, b.config(), BridgeConfig{Topics: sendAll}, log)
	bridge.appendLive(t, log, "$omitted 1")
	log.start.Store(4)
	bridge.appendLive(t, log, "$omitted 2", "$omitted 3")
	if got := bridge.Status().Missed; got != 1 {
		t.Errorf("got %d missed, want 1", got)
	}
}

// Retained messages that are resent after a connect neither block the records nor bypass the limits.
func TestBridgeRestoreIsHarmless(t *testing.T) {
	for name, closesOn := range map[string]string{"refused": "retained", "flapping and metered": "a"} {
		t.Run(name, func(t *testing.T) {
			b, seen := newBroker(t), map[string]int{}
			b.reply = func(p *packet.Publish) reply {
				topic := string(p.Topic)
				seen[topic]++
				if closes := topic == closesOn && seen["a"] < 2; closes || p.QoS == 0 {
					return reply{end: closes}
				}
				return puback(p, packet.Success)
			}
			c := BridgeConfig{Topics: sendAll, Retained: slices.Values([]*record.Message{{Topic: "retained", Payload: make([]byte, 1000)}})}
			if closesOn == "a" {
				c.Limiter = pace.New(pace.Config{DailyBytes: 1 << 20})
				defer c.Limiter.Close()
			}
			cfg := b.config()
			cfg.Retain = true
			log := &bridgeLog{Log: sinktest.NewLog("s", 0)}
			runBridge(t, cfg, c, log).appendLive(t, log, "a 0")
			b.mu.Lock()
			defer b.mu.Unlock()
			if charged := c.Limiter == nil || c.Limiter.Status().BytesToday > 1000; seen["retained"] != 1 || !charged {
				t.Errorf("the retained message was sent %d times, want once; charged: %t", seen["retained"], charged)
			}
		})
	}
}

// A bridge counts the records that it can't read, and sends the others in order.
func TestBridgePassesGaps(t *testing.T) {
	broker, got := newRecordingBroker(t)
	log := &bridgeLog{Log: logOf(t, "s", "up first"), lost: 4}
	appendTo(t, log.Log, "up damaged", "up damaged")
	log.Damage(1, batch.HeaderLen)
	for _, r := range []string{"up second", "up lost", "up third"} {
		appendTo(t, log.Log, r)
	}
	b := runBridge(t, broker.config(), BridgeConfig{Topics: sendAll}, log)
	b.appendLive(t, log, "up fourth")
	var want []published
	for _, value := range []string{"first", "second", "third", "fourth"} {
		want = append(want, published{topic: "up", value: value, qos: 1})
	}
	if missed := b.Status().Missed; missed != 3 || !slices.Equal(*got, want) {
		t.Errorf("got %+v and %d missed, want %+v and 3", *got, missed, want)
	}
}
