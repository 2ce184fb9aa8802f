package api

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip"
	"cistern/gossip/quorum"
)

// drainState is the state of a gateway with one partition of 100 records. Times are seconds since
// the beginning of a test.
type drainState struct {
	uplink   string // up, down or connecting
	since    int    // of uplink
	state    string // of the drain
	position int64
	failed   int   // time of the last failure; 0 if there was none at this position
	bytes    int64 // size of the backlog
	split    bool  // the flow is split, by live_first
}

func (d drainState) document(begin time.Time) *Document {
	at := func(second int) time.Time { return begin.Add(time.Duration(second) * time.Second) }
	f := drain.FlowStatus{To: -1, Position: d.position, Lag: max(0, 100-d.position), State: d.state}
	if d.split {
		f.Kind, f.To = drain.Backfill, 100
	}
	if d.failed > 0 {
		f.FailedAt, f.Reason = at(d.failed), "the disk is full"
	}
	return &Document{
		Uplink: drain.Uplink{State: d.uplink, Since: at(d.since), Brokers: []string{"kafka1:9092"}, Kind: "kafka"},
		Streams: []Stream{{Name: "mqtt", Backlog: Backlog{Records: 100 - d.position, Bytes: d.bytes},
			Partitions: []Partition{{HighWatermark: 100, PartitionStatus: drain.PartitionStatus{Flows: []drain.FlowStatus{f}}}}}},
	}
}

// last returns the time of the latest event until t. The first event is at first, the others follow
// at this interval. The result is 0 if t is before first.
func last(t, first, interval int) int {
	if t < first {
		return 0
	}
	return t - (t-first)%interval
}

// The warnings are checked every 5 seconds. If the drain makes no progress, DRAIN_STOPPED or
// UPLINK_DOWN begins within a minute. If it makes progress, or is paused or paced, neither begins.
func TestDrainStoppedTiming(t *testing.T) {
	const never = 1000
	small, large := int64(5000), int64(5<<20)
	for name, test := range map[string]struct {
		at            func(t int) drainState
		stopped, down [2]int // earliest and latest time at which the warning may begin; zero if it must not
		ends          int    // time from which on there must be no warning; 0 if not checked
	}{
		"each request is refused": {func(t int) drainState {
			return drainState{uplink: "up", state: drain.StateRetrying, failed: last(t, 1, 5), bytes: large}
		}, [2]int{30, 60}, [2]int{}, 0},
		"refused, then progress": {func(t int) drainState {
			if t > 100 {
				return drainState{uplink: "up", state: drain.StateDraining, position: int64(t / 10)}
			}
			return drainState{uplink: "up", state: drain.StateRetrying, failed: last(t, 1, 5)}
		}, [2]int{30, 60}, [2]int{}, 105},
		"stopped, needs an operator": {func(t int) drainState {
			if t%10 == 0 && t > 0 { // a new attempt
				return drainState{uplink: "up", state: drain.StateConnecting, failed: t - 10 + 1}
			}
			return drainState{uplink: "up", state: drain.StateStopped, failed: last(t, 1, 10)}
		}, [2]int{0, 5}, [2]int{}, 0},
		"no batch is answered": {func(t int) drainState {
			return drainState{uplink: "up", state: drain.StateDraining, failed: last(t, 30, 30), bytes: small}
		}, [2]int{30, 60}, [2]int{}, 0},
		"no batch is answered, and each attempt ends with a new connection": {func(t int) drainState {
			m := drainState{uplink: "up", state: drain.StateDraining, since: last(t, 35, 35), failed: last(t, 30, 35), bytes: small}
			if t%35 >= 30 {
				m.uplink, m.since = "down", m.failed
			}
			return m
		}, [2]int{30, 60}, [2]int{30, 60}, 0},
		"no answer before the first batch": {func(t int) drainState {
			return drainState{uplink: "up", state: drain.StateConnecting}
		}, [2]int{30, 60}, [2]int{}, 0},
		"a large batch on a slow uplink, after a timeout": {func(t int) drainState {
			m := drainState{uplink: "up", state: drain.StateDraining, position: int64(t / 150), bytes: large}
			if t < 150 {
				m.failed = last(t, 30, never)
			}
			return m
		}, [2]int{}, [2]int{}, 0},
		"slow progress with failures": {func(t int) drainState {
			return drainState{uplink: "up", state: drain.StateRetrying, position: int64(t / 25), failed: last(t, 1, 5), bytes: large}
		}, [2]int{}, [2]int{}, 0},
		"an outage": {func(t int) drainState {
			switch {
			case t < 10:
				return drainState{uplink: "connecting", state: drain.StateConnecting, failed: 1}
			case t < 500:
				return drainState{uplink: "down", since: 10, state: drain.StateConnecting, failed: 1}
			case t < 520:
				return drainState{uplink: "up", since: 500, state: drain.StateDraining, failed: 1}
			}
			return drainState{uplink: "up", since: 500, state: drain.StateDraining, position: int64(t)}
		}, [2]int{}, [2]int{10, 15}, 505},
		"an outage without refused connections": {func(t int) drainState {
			switch {
			case t < 30:
				return drainState{uplink: "up", state: drain.StateDraining}
			case t < 70:
				return drainState{uplink: "connecting", since: 30, state: drain.StateConnecting, failed: 30}
			}
			return drainState{uplink: "down", since: 70, state: drain.StateConnecting, failed: 30}
		}, [2]int{}, [2]int{30, 60}, 0},
		"the uplink never answers": {func(t int) drainState {
			return drainState{uplink: "connecting", state: drain.StateConnecting}
		}, [2]int{}, [2]int{15, 60}, 0},
		"split after the first failure": {func(t int) drainState {
			if t < 31 {
				return drainState{uplink: "up", state: drain.StateDraining, failed: last(t, 30, 30), bytes: large}
			}
			return drainState{uplink: "up", state: drain.StateDraining, failed: last(t, 60, 30), bytes: large, split: true}
		}, [2]int{30, 65}, [2]int{}, 0},
		"40 s before the first batch": {func(t int) drainState {
			if t < 41 {
				return drainState{uplink: "up", state: drain.StateConnecting}
			}
			return drainState{uplink: "up", state: drain.StateDraining, position: int64(t)}
		}, [2]int{}, [2]int{}, 0},
		"paced": {func(t int) drainState {
			return drainState{uplink: "up", state: drain.StatePaced, failed: last(t, 1, 5)}
		}, [2]int{}, [2]int{}, 0},
		"paused": {func(t int) drainState {
			return drainState{uplink: "up", state: drain.StatePaused, failed: last(t, 1, 5)}
		}, [2]int{}, [2]int{}, 0},
		"waiting": {func(t int) drainState {
			return drainState{uplink: "up", state: drain.StateWaiting, failed: last(t, 1, 5)}
		}, [2]int{}, [2]int{}, 0},
		"the log was replaced by an older one": {func(t int) drainState {
			return drainState{uplink: "up", state: drain.StateStopped, position: 120, failed: last(t, 1, 10)}
		}, [2]int{0, 5}, [2]int{}, 0},
		"drained": {func(t int) drainState {
			return drainState{uplink: "up", state: drain.StateStopped, position: 100, failed: 1}
		}, [2]int{}, [2]int{}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			begin := time.Unix(1e9, 0)
			now := begin
			j, h := Warner{}, Health{Now: func() time.Time { return now }}
			first := map[Code]int{}
			for second := 0; second < 600; second += 5 {
				now = begin.Add(time.Duration(second) * time.Second)
				j.Warn(&h, test.at(second).document(begin))
				for _, a := range h.Active() {
					if _, isKnown := first[a.Code]; !isKnown {
						first[a.Code] = second
					}
					if test.ends > 0 && second >= test.ends {
						t.Fatalf("after %d s %s is still active: %s", second, a.Code, a.Detail)
					}
				}
			}
			for code, want := range map[Code][2]int{DrainStopped: test.stopped, UplinkDown: test.down} {
				at, hasBegun := first[code]
				if hasBegun != (want[1] > 0) || hasBegun && (at < want[0] || at > want[1]) {
					t.Errorf("%s: active %t, from second %d on; want it to begin within %v", code, hasBegun, at, want)
				}
			}
		})
	}
}

// The detail groups partitions by the reason.
func TestDrainStoppedDetail(t *testing.T) {
	flow := func(reason string) []drain.FlowStatus {
		return []drain.FlowStatus{{To: -1, Lag: 1, State: drain.StateStopped, Reason: reason}}
	}
	d := &Document{Uplink: drain.Uplink{State: "up"}, Streams: []Stream{
		{Name: "a", Partitions: []Partition{{PartitionStatus: drain.PartitionStatus{Flows: flow("no topic a")}}, {Partition: 1, PartitionStatus: drain.PartitionStatus{Flows: flow("no topic a")}}}},
		{Name: "b", Partitions: []Partition{{PartitionStatus: drain.PartitionStatus{Flows: flow("no right")}}}},
	}}
	var h Health
	new(Warner).Warn(&h, d)
	if got, want := h.Active()[0].Detail, "a/0, a/1: no topic a; b/0: no right"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// The detail names the configuration section of the uplink in use.
func TestUplinkDownDetail(t *testing.T) {
	for kind, want := range map[string]string{"kafka": "[uplink.kafka]: refused", "mqtt": "[uplink.mqtt]: refused"} {
		var h Health
		new(Warner).Warn(&h, &Document{Uplink: drain.Uplink{State: "down", Kind: kind, LastError: "refused"}})
		if a := h.Active()[0]; a.Detail != want || strings.Contains(a.Advice, "[uplink.kafka]") {
			t.Errorf("got detail %q, advice %q; want detail %q", a.Detail, a.Advice, want)
		}
	}
}

// A gateway on standby warns only if no other one has had the bridge's connection for a while.
func TestUplinkOnStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h Health
		var w Warner
		for i, step := range []struct {
			other  string // its uplink
			isDown bool
		}{{"up", false}, {"up", false}, {"down", false}, {"standby", true}, {"up", false}} {
			w.warnOfDrain(&h, &Document{Uplink: drain.Uplink{State: drain.UplinkStandby}, Site: &Site{Members: []Member{{State: MemberAlive, Meta: gossip.Meta{Uplink: step.other}}}}})
			if got := slices.ContainsFunc(h.Active(), func(a ActiveWarning) bool { return a.Code == UplinkDown }); got != step.isDown {
				t.Errorf("step %d: %s is active: %t", i, UplinkDown, got)
			}
			time.Sleep(10 * time.Minute)
		}
	})
}

// The warning names other gateways whose drain has stopped.
func TestDrainStoppedElsewhere(t *testing.T) {
	d := &Document{Uplink: drain.Uplink{State: "up"}, Site: &Site{Formed: true, Quorum: quorum.Status{HasQuorum: true}, Members: []Member{
		{Name: "gateway-1", Self: true, State: MemberAlive, Meta: gossip.Meta{DrainStopped: true}},
		{Name: "gateway-2", State: MemberAlive, Meta: gossip.Meta{DrainStopped: true}}, {Name: "gateway-3", State: MemberLeft, Meta: gossip.Meta{DrainStopped: true}}}}}
	var h Health
	j := new(Warner)
	j.Warn(&h, d)
	a := h.Active()
	if len(a) != 1 || a[0].Code != DrainStopped || a[0].Detail != "at gateway-2" || a[0].About[0] != "gateway-2" {
		t.Errorf("got %+v, want DRAIN_STOPPED with gateway-2", a)
	}
	if j.Stopped() {
		t.Error("Stopped is true, but only another gateway's drain has stopped")
	}
}

func TestTopicsCreatedDetail(t *testing.T) {
	var h Health
	new(Warner).Warn(&h, &Document{Uplink: drain.Uplink{State: "up", Created: []string{"alarms", "mqtt"}}})
	if a := h.Active(); len(a) != 1 || a[0].Code != TopicsCreated || a[0].Detail != "alarms, mqtt did not exist" {
		t.Errorf("got %+v, want TOPICS_CREATED with both topics", a)
	}
}

func TestDrainWarnings(t *testing.T) {
	for name, test := range map[string]struct {
		change func(d *Document)
		want   []Code
	}{
		"no fault":                     {func(*Document) {}, nil},
		"paused":                       {func(d *Document) { d.Streams[0].Partitions[0].Paused = true }, []Code{DrainPaused}},
		"budget spent":                 {func(d *Document) { d.Uplink.Pacing.BytesToday, d.Uplink.Pacing.Open = 1000, false }, []Code{BudgetSpent}},
		"schedule closed":              {func(d *Document) { d.Uplink.Pacing.Open = false }, nil},
		"schedule closed, old backlog": {func(d *Document) { d.Uplink.Pacing.Open, d.Streams[0].Backlog.OldestSeconds = false, 90_000 }, []Code{ScheduleClosed}},
		"old backlog":                  {func(d *Document) { d.Streams[0].Backlog.OldestSeconds = 90_000 }, nil},
		"no pacing":                    {func(d *Document) { d.Uplink.Pacing = nil }, nil},
		"budget spent, no backlog":     {func(d *Document) { d.Uplink.Pacing.BytesToday, d.Streams[0].Backlog = 1000, Backlog{OldestSeconds: -1} }, nil},
	} {
		var h Health
		d := pacedDocument()
		test.change(d)
		var j Warner
		j.Warn(&h, d)
		if got := codes(&h); !slices.Equal(got, test.want) {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
		j.Warn(&h, pacedDocument())
		if left := h.Active(); len(left) > 0 {
			t.Errorf("%s: got %v after the end of the fault, want no warning", name, left)
		}
	}
}
