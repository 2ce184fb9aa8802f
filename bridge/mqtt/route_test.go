package mqtt

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

func fourPartitions(stream string) int32 {
	if stream == "absent" {
		return 0
	}
	return 4
}

func newTestRouter(t *testing.T, routes []record.Route) *Router {
	t.Helper()
	router, err := NewRouter(routes, fourPartitions, "", nil)
	if err != nil {
		t.Fatal(err)
	}
	return router
}

func TestRoutes(t *testing.T) {
	router := newTestRouter(t, []record.Route{
		{Filter: "spBv1.0/#", Stream: "sparkplug", Key: "{sparkplug}"},
		{Filter: "cell/+/+/+/#", Stream: "cells", Key: "{2}/{4}"},
		{Filter: "alarm/#", Stream: "alarms", Key: "all"},
		{Filter: "dev/+/state", Stream: "state", Key: "{clientid}:{topic}"},
		{Filter: "plant/#", Stream: "plant"},
	})
	var cache destinations
	for range 2 { // the second pass hits the cache
		for _, tc := range []struct{ topic, stream, key string }{
			{"spBv1.0/g/NDATA/node", "sparkplug", "g/node"},
			{"spBv1.0/g/DDATA/node/dev", "sparkplug", "g/node"},
			{"spBv1.0/g/NDEATH/node", "sparkplug", "g/node"},
			{"spBv1.0/STATE/host", "sparkplug", "spBv1.0/STATE/host"},
			{"cell/7/x/9", "cells", "7/9"},
			{"alarm", "alarms", "all"},
			{"alarm/x", "alarms", "all"},
			{"dev/7/state", "state", "me:dev/7/state"},
			{"dev/7/state/x", "", ""},
			{"plant/a", "plant", "plant/a"},
			{"$SYS/x", "", ""},
			{"other", "", ""},
		} {
			d := cache.find([]byte(tc.topic), router, origin{client: "me"})
			type summary struct {
				Topic, Stream, Key string
				Unrouted           bool
			}
			got := summary{d.topic, d.partition.Stream, string(d.key), d.route == nil}
			want := summary{Topic: tc.topic, Stream: tc.stream, Key: tc.key, Unrouted: tc.stream == ""}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("%s: destination (-want +got):\n%s", tc.topic, diff)
			}
		}
	}
}

func TestDefaultRoute(t *testing.T) {
	router := newTestRouter(t, nil)
	if d := router.resolve("a/b", origin{client: "c"}); d.partition.Stream != "mqtt" || string(d.key) != "a/b" {
		t.Errorf("got %+v, want stream mqtt, key a/b", d)
	}
	if d := router.resolve("$SYS/a", origin{client: "c"}); d.route != nil {
		t.Error("there is a route for $SYS/a")
	}
}

// A topic's partition follows from its key. Half of the topics are not in the cache.
func TestPartitionsOfRoute(t *testing.T) {
	router := newTestRouter(t, []record.Route{{Filter: "#", Stream: "mqtt"}})
	var cache destinations
	for i := range 4 * maxDestinations {
		topic := fmt.Appendf(nil, "dev/%d", i%(2*maxDestinations))
		got := cache.find(topic, router, origin{client: "me"}).partition.Partition
		if want := metadata.PartitionFor(topic, 4); got != want {
			t.Errorf("%s goes to partition %d, want %d", topic, got, want)
		}
	}
}

func TestTopicLevel(t *testing.T) {
	for _, tc := range []struct {
		topic string
		n     int
		want  string
	}{{"a/b/c", 1, "a"}, {"a/b/c", 3, "c"}, {"a/b/c", 4, ""}, {"/a", 1, ""}, {"/a", 2, "a"}, {"a", 1, "a"}} {
		if got := topicLevel(tc.topic, tc.n); got != tc.want {
			t.Errorf("level %d of %q: got %q, want %q", tc.n, tc.topic, got, tc.want)
		}
	}
}

func TestInvalidRoutes(t *testing.T) {
	for name, tc := range map[string]struct {
		route record.Route
		want  string // substring of the error
	}{
		"no stream":    {record.Route{Filter: "#", Stream: "absent"}, "does not exist"},
		"open brace":   {record.Route{Filter: "#", Stream: "s", Key: "a{topic"}, "without a }"},
		"unknown name": {record.Route{Filter: "#", Stream: "s", Key: "{name}"}, "{name} is unknown"},
		"level 0":      {record.Route{Filter: "#", Stream: "s", Key: "{0}"}, "{0} is unknown"},
	} {
		_, err := compileRoutes([]record.Route{tc.route}, fourPartitions, "")
		if err == nil || !strings.Contains(err.Error(), tc.want) || !strings.Contains(err.Error(), "route 1") {
			t.Errorf("%s: got %v, want route 1: ... %s", name, err, tc.want)
		}
	}
}

func TestRoutingAllocatesNothing(t *testing.T) {
	router, _ := NewRouter(nil, fourPartitions, "", nil)
	var cache destinations
	topic := []byte("plant/line3/temp")
	if n := testing.AllocsPerRun(1000, func() { cache.find(topic, router, origin{client: "me"}) }); n != 0 {
		t.Errorf("%v allocations, want 0", n)
	}
}

func TestMap(t *testing.T) {
	router, err := NewRouter([]record.Route{
		{Filter: "cmd/#", Stream: "commands", Key: "{2}", Tombstone: true, OmitsTopic: true},
		{Filter: "metered/#", Stream: "mqtt", OmitsTopic: true},
		{Filter: "door/#", Stream: "mqtt", Key: "{site}/{topic}", OmitsTopic: true},
		{Filter: "bridged/#", Stream: "mqtt", Key: "{clientid}{3}"},
		{Filter: "#", Stream: "mqtt"},
	}, fourPartitions, "north", func(dst []byte, now time.Time) []byte { return batch.AppendClockMark(dst, "b007", 12345) })
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		topic, payload string
		qos            byte
		retain, dup    bool
		want           string
	}{
		{"plant/temp", "x", 1, false, false, `plant/temp "x" [mqtt.topic=plant/temp cistern.site=north cistern.clock=unset b007 12345]`},
		{"plant/temp", "", 2, true, true, `plant/temp "" [mqtt.qos=2 mqtt.retain=1 mqtt.dup=1 mqtt.topic=plant/temp cistern.site=north cistern.clock=unset b007 12345]`},
		{"metered/temp", "x", 1, false, false, `metered/temp "x" [cistern.site=north cistern.clock=unset b007 12345]`},
		{"door/state", "x", 1, false, false, `north/door/state "x" [mqtt.topic=door/state cistern.site=north cistern.clock=unset b007 12345]`},
		{"bridged/temp", "x", 1, false, false, `bridged/temp "x" [mqtt.topic=bridged/temp cistern.site=north cistern.clock=unset b007 12345]`},
		{"cmd/", "x", 1, false, false, `cmd/ "x" [mqtt.topic=cmd/ cistern.site=north cistern.clock=unset b007 12345]`},
		{"cmd/valve", "", 0, false, false, `valve null [mqtt.qos=0 mqtt.topic=cmd/valve cistern.site=north cistern.clock=unset b007 12345]`},
	} {
		var r batch.Record
		p, err := router.Map(&packet.Publish{Topic: []byte(tc.topic), Payload: []byte(tc.payload), QoS: tc.qos, Retain: tc.retain, Dup: tc.dup}, &r)
		if err != nil || p.Partition != metadata.PartitionFor(r.Key, 4) {
			t.Fatalf("%s: %v, %v", tc.topic, p, err)
		}
		if got := describe(&r); got != tc.want {
			t.Errorf("got  %s\nwant %s", got, tc.want)
		}
	}
	var r batch.Record
	if _, err := router.Map(&packet.Publish{Topic: []byte("t"), QoS: 1}, &r); err != nil || r.Value == nil {
		t.Errorf("an empty payload: got %v, %v, want an empty value", r.Value, err)
	}
	for _, topic := range []string{"", "$SYS/x", "cistern.audit/plant-7/pi-1"} {
		if _, err := router.Map(&packet.Publish{Topic: []byte(topic), QoS: 1}, &r); err == nil {
			t.Errorf("%q: no error", topic)
		}
	}
}

// describe returns the key, the value and the headers of a record as text.
func describe(r *batch.Record) string {
	var headers []string
	for _, h := range r.Headers {
		headers = append(headers, h.Key+"="+string(h.Value))
	}
	value := fmt.Sprintf("%q", r.Value)
	if r.Value == nil {
		value = "null"
	}
	return fmt.Sprintf("%s %s %v", r.Key, value, headers)
}

// A subscription to a single topic reads one partition if the key is the topic, and otherwise all.
func TestSubscriptionReadsFewPartitions(t *testing.T) {
	for key, want := range map[string]int{"": 1, "{topic}": 1, "{1}": 4} {
		r := newTestRouter(t, []record.Route{{Filter: "#", Stream: "s", Key: key}})
		got := r.Partitions("a/b")
		if len(got) != want || (want == 1 && got[0] != r.resolve("a/b", origin{}).partition) {
			t.Errorf("key %q: got %v, want %d partitions", key, got, want)
		}
		if all := r.Partitions("a/+"); len(all) != 4 {
			t.Errorf("key %q: got %v for a/+, want 4 partitions", key, all)
		}
	}
}

// No choice of topic or client ID gives a publisher without a user the key of a user.
func TestAnonymousKeyIsNoUsersKey(t *testing.T) {
	texts := []string{"a", "adam", "adam/a", "a/adam", "adama", "aadam", "/a", "a/", "/"}
	for _, template := range []string{"{user}", "{user}{topic}", "{topic}{user}", "{user}/{topic}", "{1}{user}{2}", "{clientid}{user}", "{user}{clientid}"} {
		router := newTestRouter(t, []record.Route{{Filter: "#", Stream: "mqtt", Key: template}})
		keysOf := func(user string) (keys []string) {
			for _, topic := range texts {
				for _, client := range texts {
					keys = append(keys, string(router.resolve(topic, origin{client, user}).key))
				}
			}
			return keys
		}
		adams := keysOf("adam")
		for _, key := range keysOf("") {
			if slices.Contains(adams, key) {
				t.Errorf("%s: both adam and an anonymous client can have the key %q", template, key)
			}
		}
	}
}

// A topic's messages may be in any partition if their key names the user. Those from a bridge have none.
func TestRouteWithUserInKey(t *testing.T) {
	router := newTestRouter(t, []record.Route{{Filter: "#", Stream: "mqtt", Key: "{user}", OmitsTopic: true}})
	if got := router.Partitions("plant/temp"); len(got) != 4 {
		t.Errorf("a subscriber reads %v, want all four partitions", got)
	}
	p := &packet.Publish{Topic: []byte("adam"), Payload: []byte("x"), QoS: 1}
	p.Properties.AddUserProperty(record.HeaderUser, "adam")
	var r batch.Record
	if _, err := router.Map(p, &r); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(`#anonymous "x" [mqtt.topic=adam]`, describe(&r)); diff != "" {
		t.Errorf("record from a bridge (-want +got):\n%s", diff)
	}
}
