package topics

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/admin/tail"
	"cistern/agent/admin/tail/tailtest"
	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader/logtest"
)

// site has two partitions and some retained messages.
type site struct {
	*Browser
	t        *testing.T
	logs     [2]logtest.Log
	retained tailtest.Retained
}

func newSite(t *testing.T, maxBytes int) *site {
	s := &site{t: t, retained: tailtest.Retained{}}
	s.Browser = New(Config{Retained: s.retained, MaxBytes: maxBytes, Stored: func(context.Context, string) (all []*tail.Range, _ error) {
		for i := range s.logs {
			l := &s.logs[i]
			all = append(all, &tail.Range{Log: l, Partition: metadata.PartitionID{Stream: "mqtt", Partition: int32(i)}, Next: l.StartOffset(), End: l.HighWatermark()})
		}
		return all, nil
	}})
	return s
}

func (s *site) publish(topic, payload string) {
	s.logs[len(topic)%2].Append(logtest.Record(time.Now().UnixMilli(), topic, payload))
}

// publishMany publishes one message on each of n topics. format has a verb for the topic's number.
func (s *site) publishMany(n int, format, payload string) {
	for first := 0; first < n; first += 500 {
		var records []batch.Record
		for i := first; i < min(first+500, n); i++ {
			records = append(records, logtest.Record(time.Now().UnixMilli(), fmt.Sprintf(format, i), payload))
		}
		s.logs[0].Append(records...)
	}
}

// tree asks until the search is finished.
func (s *site) tree(q TreeQuery) *Tree {
	s.t.Helper()
	for {
		tree, err := s.Tree(s.t.Context(), q)
		await.NoError(s.t, err)
		if !tree.Searching {
			return tree
		}
	}
}

// outline returns a node's children in one line, such as "a(b=1 c[2])". [2] is a collapsed node with two
// topics, and * marks a retained message.
func outline(n *Node) string {
	var parts []string
	for _, c := range n.Children {
		text := c.Name
		if c.Last != nil {
			text += "=" + c.Last.Text + map[bool]string{true: "*"}[c.Last.Retained]
		}
		if len(c.Children) > 0 {
			text += "(" + outline(c) + ")"
		} else if c.Last == nil || c.Topics > 1 {
			text += fmt.Sprintf("[%d]", c.Topics)
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, " ")
}

// prefixViewer may read the topics that start with it.
type prefixViewer string

func (v prefixViewer) MayReceive(topic string) bool { return strings.HasPrefix(topic, string(v)) }

func TestTree(t *testing.T) {
	s := newSite(t, 0)
	s.retained["old"] = &record.Message{Topic: "old", Payload: []byte("kept"), Time: time.Now().Add(-time.Hour)}
	for _, m := range []string{"a/b=1", "a-1=2", "a=3", "a/c/d=4", "a/c/E=5", "/x=6", "a/b=7"} {
		topic, payload, _ := strings.Cut(m, "=")
		s.publish(topic, payload)
	}
	s.publish("not/+/a topic", "from a Kafka client")
	s.publish("$SYS/forged", "from a Kafka client")
	replayed := logtest.Record(time.Now().UnixMilli(), "a/b", "replayed")
	replayed.Headers = []batch.RecordHeader{{Key: record.HeaderReplayed, Value: []byte("x")}}
	s.logs[1].Append(replayed)

	for _, test := range []struct {
		q      TreeQuery
		want   string
		topics int
	}{
		{TreeQuery{Depth: 9}, "(x=6) a=3(b=7 c(E=5 d=4)) a-1=2 old=kept*", 7},
		{TreeQuery{}, "[1] a=3[4] a-1=2 old=kept*", 7},
		{TreeQuery{Expanded: map[string]bool{"a": true, "": true}}, "(x=6) a=3(b=7 c[2]) a-1=2 old=kept*", 7},
		{TreeQuery{Depth: 9, Expanded: map[string]bool{"a/c": false}, Search: "a/#"}, "a=3(b=7 c[2])", 4},
		{TreeQuery{Depth: 9, Search: "C/e"}, "a(c(E=5))", 1},
		{TreeQuery{Viewer: prefixViewer("a/c/")}, "a[2]", 2},
		{TreeQuery{Depth: 9, Viewer: prefixViewer("nothing"), Search: "a"}, "", 0},
	} {
		tree := s.tree(test.q)
		if got := outline(&tree.Node); got != test.want || tree.Topics != test.topics {
			t.Errorf("%+v: got %d topics in %q, want %d in %q", test.q, tree.Topics, got, test.topics, test.want)
		}
		if !tree.Since.IsZero() || tree.Omitted {
			t.Errorf("%+v: the tree claims to be incomplete: since %v, omitted %t", test.q, tree.Since, tree.Omitted)
		}
	}

	// The order in a partition decides which message is the last, even if a clock went backward.
	s.logs[1].Append(logtest.Record(1000, "a/b", "8"))
	delete(s.retained, "old")
	s.publish("new", "9")
	if got, want := outline(&s.tree(TreeQuery{Depth: 1}).Node), "(x=6) a=3(b=8 c[2]) a-1=2 new=9 old=kept"; got != want {
		t.Errorf("after new messages: got %q, want %q", got, want)
	}
}

// The messages of a partition that could not be read are reported as missing, and appear once it is back.
func TestTreeWithUnavailablePartition(t *testing.T) {
	s := newSite(t, 0)
	s.publish("a", "1")
	s.publish("bb", "2")
	s.tree(TreeQuery{})
	s.publish("c", "3")
	s.logs[1].Fail(errors.New("no gateway responds"))
	if tree := s.tree(TreeQuery{}); tree.Problem != "mqtt/1: no gateway responds" || outline(&tree.Node) != "bb=2" {
		t.Errorf("got %q with the problem %q; want the other partition's topic, and the error", outline(&tree.Node), tree.Problem)
	}
	s.logs[1].Fail(nil)
	if tree := s.tree(TreeQuery{}); tree.Problem != "" || outline(&tree.Node) != "a=1 bb=2 c=3" {
		t.Errorf("got %q with the problem %q; want all topics", outline(&tree.Node), tree.Problem)
	}
}

func liveHeap() int {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// 100,000 topics fit into the default memory, and a response has only a part of them.
func TestManyTopics(t *testing.T) {
	s := newSite(t, 0)
	s.publishMany(100_000, "plant-7/hall-2/line-3/machines/sensor-%06d/value", strings.Repeat("x", 150))
	before := liveHeap()
	tree := s.tree(TreeQuery{Depth: 99})
	if used := liveHeap() - before; used > DefaultMaxBytes {
		t.Errorf("the index takes %d bytes, want at most %d", used, DefaultMaxBytes)
	}
	machines := tree.Children[0].Children[0].Children[0].Children[0]
	got := map[string]any{
		"topics":   tree.Topics,
		"omitted":  tree.Omitted,
		"machines": len(machines.Children) + machines.More,
		"listed":   len(machines.Children),
	}
	want := map[string]any{"topics": 100_000, "omitted": false, "machines": 100_000, "listed": maxChildren}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("tree (-want +got):\n%s", diff)
	}
	if found := s.tree(TreeQuery{Search: "099999"}).Topics; found != 1 {
		t.Errorf("a search found %d topics, want 1", found)
	}
}

// A client that invents topics neither exceeds the memory nor displaces a slow sensor, and the tree says that
// it is incomplete.
func TestTopicFlood(t *testing.T) {
	const maxBytes = 1 << 20
	s := newSite(t, maxBytes)
	s.publish("sensor", "1")
	s.publish("sensor", "2")
	s.tree(TreeQuery{})
	s.publishMany(5000, strings.Repeat("long/", 150)+"%d", "")
	s.publish(strings.Repeat("x", 60_000), "")
	for range 2 { // with the flood among the new records, and then among the old ones
		before := liveHeap()
		tree := s.tree(TreeQuery{Search: "sensor"})
		if used := liveHeap() - before; used > 3*maxBytes || s.index.bytes > maxBytes || !tree.Omitted {
			t.Errorf("the index takes %d bytes and counts %d, omitted: %t; want about %d, and true", used, s.index.bytes, tree.Omitted, maxBytes)
		}
		if isNew := tree.Since.IsZero(); isNew && outline(&tree.Node) != "sensor=2" {
			t.Errorf("got %q, want the sensor", outline(&tree.Node))
		}
		s.index = nil
	}
}

func TestIdleIndexIsFreed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 0)
		hasIndex := func() bool {
			s.turn <- struct{}{}
			defer func() { <-s.turn }()
			return s.index != nil
		}
		for range 3 {
			s.tree(TreeQuery{})
			if time.Sleep(idleTime - time.Second); !hasIndex() {
				t.Fatal("the index was freed while it was in use")
			}
		}
		if time.Sleep(2 * time.Second); hasIndex() {
			t.Error("the index was not freed")
		}
	})
}

func TestRate(t *testing.T) {
	now := time.Date(2026, 3, 1, 14, 0, 3, 0, time.UTC)
	for _, test := range []struct {
		name             string
		every, silentFor time.Duration
		times, burst     int
		want             float64
	}{
		{"steady", time.Second, 0, 600, 1, 1},
		{"fast", 10 * time.Millisecond, 0, 10_000, 1, 100},
		{"new", time.Second, 400 * time.Millisecond, 4, 1, 1},
		{"bursts", 5 * time.Second, 2 * time.Second, 100, 50, 10},
		{"every 10 s", 10 * time.Second, 2 * time.Second, 100, 1, 0.1},
		{"slow", 30 * time.Second, 20 * time.Second, 10, 1, 1.0 / 30},
		{"hourly", time.Hour, 50 * time.Minute, 10, 1, 1.0 / 3600},
		{"stopped", time.Second, 2 * time.Minute, 600, 1, 0},
		{"overdue", time.Hour, 3 * time.Hour, 10, 1, 0},
		{"twice", 12 * time.Millisecond, 2 * time.Second, 2, 1, 0},
		{"once", time.Second, 0, 1, 1, 0},
		{"clock ahead", time.Second, -time.Hour, 600, 1, 1},
	} {
		var times []int64
		for i := range test.times * test.burst {
			times = append(times, now.Add(-test.silentFor-time.Duration(i/test.burst)*test.every).UnixMilli())
		}
		rand.New(rand.NewPCG(1, 0)).Shuffle(len(times), func(i, j int) { times[i], times[j] = times[j], times[i] })
		var a arrivals
		for _, at := range times {
			a.add(at)
		}
		if got := a.rate(now); math.Abs(got-test.want) > test.want/20 {
			t.Errorf("%s: got %g messages per second, want %g", test.name, got, test.want)
		}
	}
}

// history returns the payloads of all pages, and the first page's End.
func (s *site) history(q HistoryQuery) (payloads []string, end string) {
	s.t.Helper()
	for {
		h, err := s.History(s.t.Context(), q)
		await.NoError(s.t, err)
		for _, m := range h.Messages {
			payloads = append(payloads, m.Text)
		}
		if q.Before == "" {
			end = h.End
		}
		q.Before = h.Next
		if h.Next == "" {
			return payloads, end
		}
		s.publish("other", "") // the log grows between the pages
	}
}

func TestHistory(t *testing.T) {
	const messages = 3*maxPageMessages + 1
	s := newSite(t, 0)
	at := func(i int) time.Time { return time.Unix(1_700_000_000+int64(i), 0) }
	var all []string
	for i := range messages { // in both partitions, as after a change of its route
		s.logs[i/1000%2].Append(logtest.Record(at(i).UnixMilli(), "a", fmt.Sprint(i)), logtest.Record(at(i).UnixMilli(), "a/b", "a"))
		all = append(all, fmt.Sprint(messages-1-i))
	}
	got, end := s.history(HistoryQuery{Topic: "a"})
	if diff := cmp.Diff(all, got); diff != "" {
		t.Errorf("messages, newest first (-want +got):\n%s", diff)
	}
	if got, _ := s.history(HistoryQuery{Topic: "a", Since: at(2998), Until: at(3001)}); !slices.Equal(got, []string{"3001", "3000", "2999", "2998"}) {
		t.Errorf("by time: got %q, want 3001 to 2998", got)
	}
	s.publish("a", "new")
	if got, _ := s.history(HistoryQuery{Topic: "a", After: end}); !slices.Equal(got, []string{"new"}) {
		t.Errorf("after the first query: got %q, want only the new message", got)
	}
	if _, err := s.History(t.Context(), HistoryQuery{Topic: "a", Viewer: prefixViewer("a/b")}); !errors.Is(err, ErrForbidden) {
		t.Errorf("a topic that the viewer may not read: got %v, want %v", err, ErrForbidden)
	}
}

// A page has a limited size, whatever devices have sent.
func TestHistoryOfLargeMessages(t *testing.T) {
	s := newSite(t, 0)
	for range 20 {
		s.publish("a", strings.Repeat("€", 300_000))
	}
	s.publish("a", "\xff\x00")
	h, err := s.History(t.Context(), HistoryQuery{Topic: "a"})
	await.NoError(t, err)
	if n := len(h.Messages); n < 2 || n > 2+maxPageBytes/maxPayloadBytes || h.Next == "" {
		t.Fatalf("got %d messages and the cursor %q, want a part of them", n, h.Next)
	}
	if m := h.Messages[0]; string(m.Binary) != "\xff\x00" || m.Text != "" {
		t.Errorf("a binary payload: got %+v", m)
	}
	if m := h.Messages[1]; m.Text != strings.Repeat("€", maxPayloadBytes/3) || !m.Truncated || m.Size != 900_000 {
		t.Errorf("a large payload: got %d bytes of text, size %d, truncated %t; want whole characters", len(m.Text), m.Size, m.Truncated)
	}
}

// send publishes a message of a device.
func (s *site) send(d *status.Device, topic, payload string) {
	now := time.UnixMilli(time.Now().UnixMilli())
	s.logs[len(topic)%2].Append(logtest.Record(now.UnixMilli(), topic, payload))
	d.Published = now
	d.Topics = append(d.Topics, topic)
	d.Fingerprints = append(d.Fingerprints, status.Fingerprint{Topic: topic, Time: now, Checksum: status.Checksum([]byte(payload))})
}

// checkLatest compares the result of Latest with a line such as "a=1 b=2".
func (s *site) checkLatest(d *status.Device, viewer api.Viewer, want string) {
	s.t.Helper()
	values, problem := s.Latest(s.t.Context(), d, viewer)
	var parts []string
	for _, v := range values {
		parts = append(parts, v.Topic+"="+v.Text)
	}
	if got := strings.Join(parts, " ") + problem; got != want {
		s.t.Errorf("got %q, want %q", got, want)
	}
}

// Other clients use the device's topics in the same millisecond, and later.
func TestLatest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 0)
		d := &status.Device{Client: "press", Topics: []string{"unknown"}}
		s.publish("unknown", "other")
		s.publish("a/b", "before")
		s.send(d, "a/b", "own")
		s.publish("a/b", "after")
		s.send(d, "long", strings.Repeat("x", 2*latestBytes))
		s.send(d, "status", "online")
		time.Sleep(time.Hour)
		s.retained["a/b"] = &record.Message{Topic: "a/b", Payload: []byte("retained"), Time: time.Now()}
		s.retained["status"] = &record.Message{Topic: "status", Payload: []byte("offline"), Time: time.Now(), Client: "press"}
		s.checkLatest(d, nil, "a/b=own long="+strings.Repeat("x", latestBytes)+" status=offline"+errUnknown.Error())
		s.checkLatest(d, prefixViewer("a/"), "a/b=own")
		d.PublishedStale = true
		s.checkLatest(d, prefixViewer("a/"), "a/b=own"+errStale.Error())
	})
}

func TestLatestOutsideTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 0)
		d := &status.Device{Client: "press"}
		s.send(d, "kept", "1")
		s.send(d, "gone", "2")
		s.retained["kept"] = &record.Message{Topic: "kept", Payload: []byte("1"), Time: time.Now()}
		s.logs[0].DeleteBefore(2)
		time.Sleep(time.Hour)
		s.publish("gone", "2")
		s.checkLatest(d, nil, "kept=1")

		d = &status.Device{Client: "press"}
		newSite(t, 0).send(d, "uncommitted", "3")
		time.AfterFunc(time.Second, func() { s.logs[0].Append(logtest.Record(d.Fingerprints[0].Time.UnixMilli(), "uncommitted", "3")) })
		s.checkLatest(d, nil, "uncommitted=3")
	})
}

// The gateways of a site write to one log, each by its own clock.
func TestLatestAmongSkewedClocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 0)
		d := &status.Device{Client: "press"}
		s.send(d, "temp", "71")
		for range 100 {
			s.logs[0].Append(logtest.Record(time.Now().Add(-time.Second).UnixMilli(), "other", "1"))
		}
		s.checkLatest(d, nil, "temp=71")
	})
}

// The device sent the same value every minute while the clock was three days behind, and the records were corrected since.
func TestLatestAfterTheClockWasSet(t *testing.T) {
	s := newSite(t, 0)
	last := time.UnixMilli(1.7e12).UTC()
	for ago := 200; ago >= 0; ago-- {
		r := logtest.Record(last.Add(-time.Duration(ago)*time.Minute).UnixMilli(), "temp", "71")
		r.Headers = []batch.RecordHeader{{Key: batch.HeaderClock, Value: batch.AppendClockMark(nil, "b007", 1)}}
		s.logs[0].Append(r)
	}
	d := &status.Device{Topics: []string{"temp"}, Published: last,
		Fingerprints: []status.Fingerprint{{Topic: "temp", Time: last.Add(-72 * time.Hour), Checksum: status.Checksum([]byte("71"))}}}
	if values, problem := s.Latest(t.Context(), d, nil); len(values) != 1 || !values[0].Time.Equal(last) {
		t.Errorf("got %+v and the problem %q, want the message of %s", values, problem, last)
	}
}

// slowLog takes a while for each read.
type slowLog struct{ *logtest.Log }

func (l slowLog) Read(offset int64, buf []byte, maxBytes int) ([]byte, error) {
	time.Sleep(searchTime / 10)
	return l.Log.Read(offset, buf, maxBytes)
}

// The last message of a device lies between more records than a search has time for, all within seconds of it.
func TestLatestInABusyLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 0)
		s.c.Stored = func(context.Context, string) ([]*tail.Range, error) {
			return []*tail.Range{{Log: slowLog{&s.logs[0]}, End: s.logs[0].HighWatermark()}}, nil
		}
		d := &status.Device{Client: "press"}
		s.publishMany(100_000, "other/%d", "1")
		time.Sleep(time.Second)
		s.send(d, "temp", "71")
		s.publishMany(100_000, "other/%d", "1")
		time.Sleep(time.Hour)
		s.checkLatest(d, nil, "temp=71")
		d.Fingerprints[0].Checksum++
		s.checkLatest(d, nil, errSearchTime.Error())
	})
}
