package uplink

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const threePartitions = "[[stream]]\nname = 'mqtt'\npartitions = 3\n"

// withUplink configures an uplink that does not connect.
const withUplink = "[uplink.kafka]\nbrokers = ['127.0.0.1:1']\n" + threePartitions

func TestPauseRequests(t *testing.T) {
	a := open(t, withUplink)
	for _, test := range []struct {
		req  api.PauseRequest
		done int    // partitions
		want string // part of the error
	}{
		{api.PauseRequest{Partition: api.AllPartitions, On: true}, 3, ""},
		{api.PauseRequest{Stream: "mqtt", Partition: 1}, 1, ""},
		{api.PauseRequest{Stream: "mqtt", Partition: api.AllPartitions}, 3, ""},
		{api.PauseRequest{Stream: "mqtt", Partition: 3}, 0, "no partition 3"},
		{api.PauseRequest{Partition: 99}, 0, "no stream has a partition 99"},
		{api.PauseRequest{Stream: "other", Partition: api.AllPartitions}, 0, `no stream "other"`},
	} {
		response, err := a.PauseDrain(t.Context(), test.req)
		if len(response.Done) != test.done || (err == nil) != (test.want == "") || (err != nil && !strings.Contains(err.Error(), test.want)) {
			t.Errorf("%+v: got %+v, %v; want %d partitions and %q", test.req, response, err, test.done, test.want)
		}
		paused := 0
		for _, p := range a.status().Streams[0].Partitions {
			if p.Paused {
				paused++
			}
		}
		wantPaused := 0
		if test.req.On {
			wantPaused = 3
		}
		if test.done == 3 && paused != wantPaused {
			t.Errorf("%+v: got %d paused partitions, want %d", test.req, paused, wantPaused)
		}
	}
}

// siteLosingMajority has a majority only at the first check.
type siteLosingMajority struct {
	Site
	checked atomic.Bool
}

func (s *siteLosingMajority) CheckMajority() error {
	if s.checked.Swap(true) {
		return fault.Unavailable.Errorf("no majority")
	}
	return nil
}

// After a write with an unknown outcome, the lack of a majority does not mean that nothing was changed.
func TestPauseKeepsDoubt(t *testing.T) {
	a := open(t, withUplink)
	a.Upstream.site = &siteLosingMajority{Site: a.Upstream.site}
	a.Upstream.store.Close()
	req := api.PauseRequest{Stream: "mqtt", On: true}
	response, err := a.PauseDrain(t.Context(), req)
	if len(response.Failed) != 1 || err != nil || response.Failed[0].Code != fault.OutcomeUnknown {
		t.Errorf("got %+v, %v; want a partition with an unknown outcome", response, err)
	}
	if _, err := a.PauseDrain(t.Context(), req); !errors.Is(err, fault.Unavailable) {
		t.Errorf("without a majority from the start: got %v", err)
	}
}

func TestSkipRequests(t *testing.T) {
	a := open(t, withUplink)
	p := metadata.PartitionID{Stream: "mqtt", Partition: 1}
	for i := range 5 {
		a.append(t, p, batch.Record{Timestamp: 1_700_000_000_000 + int64(i)*1000})
	}
	req := api.SkipRequest{Stream: "mqtt", Partition: 1, To: 3, DryRun: true, Reason: "a test"}
	want := api.SkipResponse{First: 0, Next: 3, Records: 3, FirstTime: time.UnixMilli(1_700_000_000_000).UTC(), LastTime: time.UnixMilli(1_700_000_002_000).UTC()}
	for range 2 { // a dry run changes nothing
		if got, err := a.SkipDrain(t.Context(), req); err != nil || got != want {
			t.Errorf("dry run: got %+v, %v; want %+v", got, err, want)
		}
	}
	req.DryRun = false
	if got, err := a.SkipDrain(t.Context(), req); err != nil || got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	if s := a.status().Streams[0].Partitions[1]; s.Cursor != 3 || s.Skipped != 3 || s.Backlog.Records != 2 {
		t.Errorf("status after 3 of 5 records were skipped: got %+v, want cursor 3 and 2 records in the backlog", s)
	}
	req.To = api.SkipToEnd
	if got, err := a.SkipDrain(t.Context(), req); err != nil || got.First != 3 || got.Next != 5 {
		t.Errorf("skip to the end: got %+v, %v; want offsets 3 to 5", got, err)
	}
	for _, wrong := range []api.SkipRequest{
		{Stream: "mqtt", Partition: 1, To: 6}, {Stream: "mqtt", Partition: 3, To: 1}, {Stream: "mqtt", Partition: -1, To: 1}, {Stream: "other"},
		{Stream: "mqtt", Partition: 1, To: -2}, {Partition: 1, To: api.SkipToEnd},
	} {
		if got, err := a.SkipDrain(t.Context(), wrong); err == nil {
			t.Errorf("%+v: got %+v, want an error", wrong, got)
		}
	}
}

// Without an uplink, admin requests for the drain fail.
func TestRequestsWithoutUplink(t *testing.T) {
	a := open(t, threePartitions)
	p := metadata.PartitionID{Stream: "mqtt", Partition: 0}
	for range 5 {
		a.append(t, p, batch.Record{Value: []byte("v")})
	}
	if _, err := a.PauseDrain(t.Context(), api.PauseRequest{Partition: api.AllPartitions, On: true}); !errors.Is(err, fault.NoUplink) {
		t.Errorf("pause: got %v, want %v", err, api.ErrNoUplink)
	}
	req := api.SkipRequest{Stream: "mqtt", To: 4}
	if _, err := a.SkipDrain(t.Context(), req); !errors.Is(err, fault.NoUplink) {
		t.Errorf("skip: got %v, want %v", err, api.ErrNoUplink)
	}
}

// faultySite returns the given errors.
type faultySite struct {
	Site
	majority, peer error
}

func (faultySite) IsStandalone() bool                   { return false }
func (s faultySite) CheckMajority() error               { return s.majority }
func (s faultySite) Client(string) (*api.Client, error) { return nil, s.peer }

// The operator is sent to the drainer only if it could handle the request.
func TestSkipAtAnotherGateway(t *testing.T) {
	a := open(t, threePartitions)
	a.config.Gateway.Name = "another"
	for site, want := range map[faultySite]fault.Code{
		{Site: a.site}: fault.Conflict,
		{Site: a.site, majority: fault.Unavailable}: fault.Unavailable,
		{Site: a.site, peer: fault.Unavailable}:     fault.Unavailable,
	} {
		a.site = site
		if _, err := a.SkipDrain(t.Context(), api.SkipRequest{Stream: "mqtt"}); !errors.Is(err, want) {
			t.Errorf("%+v: got %v, want %s", site, err, want)
		}
	}
}
