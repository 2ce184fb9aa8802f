package warn

import (
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/api/apitest"
	"cistern/bridge/status"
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

func (d drainState) document(begin time.Time) *api.Document {
	at := func(second int) time.Time { return begin.Add(time.Duration(second) * time.Second) }
	f := status.FlowStatus{To: -1, Position: d.position, Lag: max(0, 100-d.position), State: d.state}
	if d.split {
		f.Kind, f.To = status.Backfill, 100
	}
	if d.failed > 0 {
		f.FailedAt, f.Reason = at(d.failed), "the disk is full"
	}
	return &api.Document{
		Uplink: status.Uplink{State: d.uplink, Since: at(d.since), Brokers: []string{"kafka1:9092"}, Kind: "kafka"},
		Streams: []api.Stream{{Name: "mqtt", Backlog: api.Backlog{Records: 100 - d.position, Bytes: d.bytes},
			Partitions: []api.Partition{{HighWatermark: 100, PartitionDrain: status.PartitionDrain{Flows: []status.FlowStatus{f}}}}}},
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

// The warnings are checked every 5 seconds. If the drain makes no progress, DRAIN_STOPPED or UPLINK_DOWN is
// raised within a minute. If it makes progress, or is paused or paced, neither is raised.
func TestDrainStoppedTiming(t *testing.T) {
	const never = 1000
	small, large := int64(5000), int64(5<<20)
	for name, test := range map[string]struct {
		at            func(t int) drainState
		stopped, down [2]int // earliest and latest time at which the warning may be raised; zero if it must not be
		ends          int    // time after which there must be no warning; 0 if not checked
	}{
		"each request is rejected": {func(t int) drainState {
			return drainState{uplink: "up", state: status.DrainRetrying, failed: last(t, 1, 5), bytes: large}
		}, [2]int{30, 60}, [2]int{}, 0},
		"rejected, then progress": {func(t int) drainState {
			if t > 100 {
				return drainState{uplink: "up", state: status.DrainActive, position: int64(t / 10)}
			}
			return drainState{uplink: "up", state: status.DrainRetrying, failed: last(t, 1, 5)}
		}, [2]int{30, 60}, [2]int{}, 105},
		"stopped, needs an operator": {func(t int) drainState {
			if t%10 == 0 && t > 0 { // a new attempt
				return drainState{uplink: "up", state: status.DrainConnecting, failed: t - 10 + 1}
			}
			return drainState{uplink: "up", state: status.DrainStopped, failed: last(t, 1, 10)}
		}, [2]int{0, 5}, [2]int{}, 0},
		"no batch gets a response": {func(t int) drainState {
			return drainState{uplink: "up", state: status.DrainActive, failed: last(t, 30, 30), bytes: small}
		}, [2]int{30, 60}, [2]int{}, 0},
		"no batch gets a response, and each attempt ends with a new connection": {func(t int) drainState {
			m := drainState{uplink: "up", state: status.DrainActive, since: last(t, 35, 35), failed: last(t, 30, 35), bytes: small}
			if t%35 >= 30 {
				m.uplink, m.since = "down", m.failed
			}
			return m
		}, [2]int{30, 60}, [2]int{30, 60}, 0},
		"no response before the first batch": {func(t int) drainState {
			return drainState{uplink: "up", state: status.DrainConnecting}
		}, [2]int{30, 60}, [2]int{}, 0},
		"a large batch on a slow uplink, after a timeout": {func(t int) drainState {
			m := drainState{uplink: "up", state: status.DrainActive, position: int64(t / 150), bytes: large}
			if t < 150 {
				m.failed = last(t, 30, never)
			}
			return m
		}, [2]int{}, [2]int{}, 0},
		"slow progress with failures": {func(t int) drainState {
			return drainState{uplink: "up", state: status.DrainRetrying, position: int64(t / 25), failed: last(t, 1, 5), bytes: large}
		}, [2]int{}, [2]int{}, 0},
		"an outage": {func(t int) drainState {
			switch {
			case t < 10:
				return drainState{uplink: "connecting", state: status.DrainConnecting, failed: 1}
			case t < 500:
				return drainState{uplink: "down", since: 10, state: status.DrainConnecting, failed: 1}
			case t < 520:
				return drainState{uplink: "up", since: 500, state: status.DrainActive, failed: 1}
			}
			return drainState{uplink: "up", since: 500, state: status.DrainActive, position: int64(t)}
		}, [2]int{}, [2]int{10, 15}, 505},
		"an outage without refused connections": {func(t int) drainState {
			switch {
			case t < 30:
				return drainState{uplink: "up", state: status.DrainActive}
			case t < 70:
				return drainState{uplink: "connecting", since: 30, state: status.DrainConnecting, failed: 30}
			}
			return drainState{uplink: "down", since: 70, state: status.DrainConnecting, failed: 30}
		}, [2]int{}, [2]int{30, 60}, 0},
		"the uplink never responds": {func(t int) drainState {
			return drainState{uplink: "connecting", state: status.DrainConnecting}
		}, [2]int{}, [2]int{15, 60}, 0},
		"split after the first failure": {func(t int) drainState {
			if t < 31 {
				return drainState{uplink: "up", state: status.DrainActive, failed: last(t, 30, 30), bytes: large}
			}
			return drainState{uplink: "up", state: status.DrainActive, failed: last(t, 60, 30), bytes: large, split: true}
		}, [2]int{30, 65}, [2]int{}, 0},
		"40 s before the first batch": {func(t int) drainState {
			if t < 41 {
				return drainState{uplink: "up", state: status.DrainConnecting}
			}
			return drainState{uplink: "up", state: status.DrainActive, position: int64(t)}
		}, [2]int{}, [2]int{}, 0},
		"paced": {func(t int) drainState {
			return drainState{uplink: "up", state: status.DrainPaced, failed: last(t, 1, 5)}
		}, [2]int{}, [2]int{}, 0},
		"paused": {func(t int) drainState {
			return drainState{uplink: "up", state: status.DrainPaused, failed: last(t, 1, 5)}
		}, [2]int{}, [2]int{}, 0},
		"waiting": {func(t int) drainState {
			return drainState{uplink: "up", state: status.DrainWaiting, failed: last(t, 1, 5)}
		}, [2]int{}, [2]int{}, 0},
		"the log was replaced by an older one": {func(t int) drainState {
			return drainState{uplink: "up", state: status.DrainStopped, position: 120, failed: last(t, 1, 10)}
		}, [2]int{0, 5}, [2]int{}, 0},
		"drained": {func(t int) drainState {
			return drainState{uplink: "up", state: status.DrainStopped, position: 100, failed: 1}
		}, [2]int{}, [2]int{}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			begin := time.Unix(1e9, 0)
			now := begin
			h := Health{Now: func() time.Time { return now }}
			first := map[api.Code]int{}
			for second := 0; second < 600; second += 5 {
				now = begin.Add(time.Duration(second) * time.Second)
				h.with(test.at(second).document(begin))
				for _, a := range h.Active() {
					if _, known := first[a.Code]; !known {
						first[a.Code] = second
					}
					if test.ends > 0 && second >= test.ends {
						t.Fatalf("after %d s %s is still active: %s", second, a.Code, a.Detail)
					}
				}
			}
			for code, want := range map[api.Code][2]int{api.DrainStopped: test.stopped, api.UplinkDown: test.down} {
				at, hasBegun := first[code]
				if hasBegun != (want[1] > 0) || (hasBegun && (at < want[0] || at > want[1])) {
					t.Errorf("%s: active %t, from second %d on; want it to begin within %v", code, hasBegun, at, want)
				}
			}
		})
	}
}

// The detail groups partitions by the reason.
func TestDrainStoppedDetail(t *testing.T) {
	flow := func(reason string) []status.FlowStatus {
		return []status.FlowStatus{{To: -1, Lag: 1, State: status.DrainStopped, Reason: reason}}
	}
	d := &api.Document{Uplink: status.Uplink{State: "up"}, Streams: []api.Stream{
		{Name: "a", Partitions: []api.Partition{{PartitionDrain: status.PartitionDrain{Flows: flow("no topic a")}}, {Partition: 1, PartitionDrain: status.PartitionDrain{Flows: flow("no topic a")}}}},
		{Name: "b", Partitions: []api.Partition{{PartitionDrain: status.PartitionDrain{Flows: flow("no permission")}}}},
	}}
	var h Health
	h.with(d)
	if got, want := h.Active()[0].Detail, "The records of a/0, a/1 can't be sent: no topic a. The records of b/0 can't be sent: no permission."; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// The warning names other gateways whose drain has stopped.
func TestDrainStoppedElsewhere(t *testing.T) {
	d := &api.Document{Uplink: status.Uplink{State: "up"}, Site: &api.Site{Formed: true, Quorum: api.Quorum{HasQuorum: true}, Members: []api.Member{
		{Name: "gateway-1", Self: true, State: api.MemberAlive, Meta: api.Meta{DrainStopped: true}},
		{Name: "gateway-2", State: api.MemberAlive, Meta: api.Meta{DrainStopped: true}}, {Name: "gateway-3", State: api.MemberLeft, Meta: api.Meta{DrainStopped: true}}}}}
	var h Health
	h.with(d)
	a := h.Active()
	if len(a) != 1 || a[0].Code != api.DrainStopped || a[0].About[0] != "gateway-2" {
		t.Errorf("got %+v, want DRAIN_STOPPED with gateway-2", a)
	}
	if h.HasOwn(api.DrainStopped) {
		t.Error("HasOwn is true, but only another gateway's drain has stopped")
	}
}

func TestDrainWarnings(t *testing.T) {
	for name, test := range map[string]struct {
		change func(d *api.Document)
		want   []api.Code
	}{
		"no fault":                     {func(*api.Document) {}, nil},
		"paused":                       {func(d *api.Document) { d.Streams[0].Partitions[0].Paused = true }, []api.Code{api.DrainPaused}},
		"budget spent":                 {func(d *api.Document) { d.Uplink.Pacing.BytesToday, d.Uplink.Pacing.Open = 1000, false }, []api.Code{api.FallingBehind}},
		"schedule closed":              {func(d *api.Document) { d.Uplink.Pacing.Open = false }, nil},
		"schedule closed, old backlog": {func(d *api.Document) { d.Uplink.Pacing.Open, d.Streams[0].Backlog.OldestSeconds = false, 90_000 }, []api.Code{api.FallingBehind}},
		"old backlog":                  {func(d *api.Document) { d.Streams[0].Backlog.OldestSeconds = 90_000 }, nil},
		"no pacing":                    {func(d *api.Document) { d.Uplink.Pacing = nil }, nil},
		"budget spent, no backlog": {func(d *api.Document) {
			d.Uplink.Pacing.BytesToday, d.Streams[0].Backlog = 1000, api.Backlog{OldestSeconds: -1}
		}, nil},
	} {
		var h Health
		d := apitest.PacedDocument()
		test.change(d)
		h.with(d)
		if got := codes(&h); !slices.Equal(got, test.want) {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
		h.with(apitest.PacedDocument())
		if left := h.Active(); len(left) > 0 {
			t.Errorf("%s: got %v after the end of the fault, want no warning", name, left)
		}
	}
}

// The warning lists the streams, the reasons, the newest record and the retries in progress. It clears when
// the dead-letter queue is empty.
func TestDLQDetail(t *testing.T) {
	a := &api.DLQ{Records: 3601, Streams: map[string]int64{"mqtt": 3600, "alarms": 1}, Reason: "too large"}
	d := &api.Document{DLQ: a}
	var h Health
	detail := func(want string) {
		t.Helper()
		h.with(d)
		i := slices.IndexFunc(h.Active(), func(a api.ActiveWarning) bool { return a.Code == api.DeadLettersQueued })
		if (i < 0 && want != "") || (i >= 0 && (want == "" || !strings.Contains(h.Active()[i].Detail, want))) {
			t.Errorf("got %+v, want the detail %q", h.Active(), want)
		}
	}
	const where = "1 record of alarms, 3,600 records of mqtt"
	detail(where + "; the latest was rejected with: too large")
	a.Key = "plant/line-1"
	a.Reasons = []api.Rejection{{Reason: "INVALID_RECORD", Records: 1}, {Reason: "MESSAGE_TOO_LARGE", Records: 3600}}
	a.Retries = []api.Retry{{Partition: "mqtt/3", Records: 20, State: "draining"}, {Partition: "mqtt/4", Records: 1, State: "stopped", Error: "no permission"}}
	detail(where + `, 3,600 for MESSAGE_TOO_LARGE, 1 for INVALID_RECORD; the latest, of "plant/line-1", was rejected with: too large` +
		"; resending: 20 records of mqtt/3, 1 record of mqtt/4 (stopped: no permission)")
	d.DLQ = &api.DLQ{Problem: "no permission"}
	detail("The dead letters of an earlier version can't be read: no permission")
	d.DLQ = nil
	detail("")
	d.Site = &api.Site{Members: []api.Member{{Name: "gateway-1", Self: true, State: api.MemberAlive, Meta: api.Meta{HasDeadLetters: true}},
		{Name: "gateway-2", State: api.MemberAlive, Meta: api.Meta{HasDeadLetters: true}}, {Name: "gateway-3", State: api.MemberDead, Meta: api.Meta{HasDeadLetters: true}}}}
	detail("queue of gateway-2.")
}
