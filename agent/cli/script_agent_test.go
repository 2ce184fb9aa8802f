package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/health"
	"cistern/bridge/auth/operator"
	"cistern/bridge/status"
	"cistern/bridge/transfer"
	"cistern/gossip/base/await"
)

// fakeAgent is a gateway that only has a status server. It returns the status from a script, and
// records the admin requests that it receives.
type fakeAgent struct {
	mu       sync.Mutex
	doc      *api.Document
	requests []string
}

// startFake starts a fake gateway in ./cistern-data, with the status in file.
func (s *script) startFake(file string) error {
	b, err := os.ReadFile(filepath.Join(s.dir, file))
	if err != nil {
		return err
	}
	s.fake = &fakeAgent{doc: new(api.Document)}
	if err := json.Unmarshal(b, s.fake.doc); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(s.dir, "cistern-data"), 0o700); err != nil {
		return err
	}
	server := &admin.Server{Socket: filepath.Join(s.dir, "cistern-data", "cistern.sock"), Gatherer: s.fake, Transfer: emptyTransfer{}}
	if s.fake.doc.Site != nil {
		api.Evacuate.Handle(server, s.fake.Evacuate)
		api.RemoveMember.Handle(server, s.fake.RemoveMember)
		api.Elect.Handle(server, s.fake.Elect)
	}
	if s.fake.doc.Uplink.State != "none" {
		api.PauseDrain.Handle(server, s.fake.PauseDrain)
		api.SkipDrain.Handle(server, s.fake.SkipDrain)
		api.RetryDrain.Handle(server, s.fake.RetryDrain)
	}
	if s.system != "" {
		handleUpgrades(server, s.system)
	}
	if s.port != nil {
		server.Remote = s.port.Listener(api.Protocol)
		server.AdmitOperator = (&operator.Authenticator{File: filepath.Join(s.dir, "cistern-data", "operator")}).Admit
		background(s.T, s.port.Run)
	}
	serve(s.T, server)
	return nil
}

// emptyTransfer has no records to export.
type emptyTransfer struct{ admin.RecordTransfer }

func (emptyTransfer) Export(context.Context, transfer.Query, func(*transfer.Fragment) error) error {
	return nil
}

// serve runs the server of a fake gateway until the test ends.
func serve(t *testing.T, server *admin.Server) {
	await.NoError(t, server.Listen())
	background(t, server.Run)
}

// background runs a part of a fake gateway until the test ends.
func background(t *testing.T, run func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// allRequests returns the admin requests so far, one per line.
func (f *fakeAgent) allRequests() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return strings.Join(f.requests, "\n")
}

func (f *fakeAgent) recordRequest(format string, args ...any) {
	f.requests = append(f.requests, fmt.Sprintf(format, args...))
}

// Status implements admin.Gatherer.
func (f *fakeAgent) Status() *api.Document {
	f.mu.Lock()
	defer f.mu.Unlock()
	var d api.Document // a deep copy: requests may change members while the response is written
	b, err := json.Marshal(f.doc)
	if err := errors.Join(err, json.Unmarshal(b, &d)); err != nil {
		panic(err)
	}
	d.Complete()
	return &d
}

// Devices implements admin.Gatherer.
func (f *fakeAgent) Devices(_ context.Context, q api.DeviceQuery) *api.DeviceList {
	all := []status.Device{
		{Client: "press-7", User: "hall-1", Address: "10.0.0.17", Connected: true, Seen: time.Now().Add(-12 * time.Second), Messages: 48211, QoS: []int{0, 1}, Rate: 2.5,
			Since: time.Now().Add(-time.Hour), Protocol: "5.0", KeepAliveSeconds: 60},
		{Client: "valve-3", Seen: time.Now().Add(-26 * time.Hour), Persistent: true},
		{Client: "meter", Address: "10.0.0.18", Connected: true, Seen: time.Now()},
		{Client: "meter-2", Seen: time.Now().Add(-time.Hour), Absence: status.AbsenceUnexpected, LastGateway: "gateway-2",
			LastDisconnect: status.Disconnect{Time: time.Now().Add(-time.Hour), Reason: "connection lost"}},
	}
	if q.Client != "" {
		all[0].Session = &status.Session{Subscriptions: []status.Subscription{{Filter: "press/\x1b[2J", QoS: 1}}, InFlight: 2, Queued: 1204}
		all[1].Session, all[2].Session = &status.Session{Incomplete: true}, &status.Session{Unknown: true}
	}
	return health.ListDevices(slices.Values(all), f.doc.MQTT.Problems, q)
}

// Tail implements admin.Gatherer.
func (f *fakeAgent) Tail(context.Context, api.TailQuery, func(*api.TailRecord) error) error {
	return errors.New("there are no records")
}

// Evacuate handles api.Evacuate. Leadership moves immediately.
func (f *fakeAgent) Evacuate(_ context.Context, req api.MemberRequest) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recordRequest("evacuate %s %t", req.Name, req.On)
	f.doc.Site.Member(req.Name).Leads = 0
	return nil
}

// RemoveMember handles api.RemoveMember.
func (f *fakeAgent) RemoveMember(_ context.Context, req api.MemberRequest) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recordRequest("remove %s", req.Name)
	return nil
}

// Elect handles api.Elect. Partition 0 of each stream can have a clean election, the others
// only an unclean one.
func (f *fakeAgent) Elect(_ context.Context, req api.ElectRequest) (api.ElectResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recordRequest("elect %s/%d to %q unclean=%t dry_run=%t", req.Stream, req.Partition, req.To, req.Unclean, req.DryRun)
	switch {
	case req.Partition == 0:
		return api.ElectResponse{Leader: "gateway-2"}, nil
	case !req.Unclean:
		return api.ElectResponse{}, errors.New("replica is not eligible: no replica is in sync")
	}
	return api.ElectResponse{Leader: "gateway-3", Discarded: "offsets from 17 on, of epoch 4", Reason: "gateway-3 has the most complete log"}, nil
}

// PauseDrain handles api.PauseDrain. Another gateway drains partition 1, and does not respond.
func (f *fakeAgent) PauseDrain(_ context.Context, req api.PauseRequest) (api.PauseResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recordRequest("pause %q/%d %t", req.Stream, req.Partition, req.On)
	switch {
	case req.Stream == "other":
		return api.PauseResponse{}, errors.New(`there is no stream "other"`)
	case req.Partition == 0:
		return api.PauseResponse{Done: []string{"mqtt/0"}}, nil
	}
	return api.PauseResponse{Done: []string{"mqtt/0", "mqtt/2"}, Failed: []api.DrainedAt{{Partition: "mqtt/1", Gateway: "gateway-2", Error: "it is unreachable"}}}, nil
}

// RetryDrain handles api.RetryDrain. This gateway has dead letters from mqtt/0. So does gateway-2, which does
// not respond.
func (f *fakeAgent) RetryDrain(_ context.Context, req api.RetryRequest) (a api.RetryResponse, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recordRequest("retry %q/%d", req.Stream, req.Partition)
	if req.Stream != "alarms" {
		a.Done = []api.Retry{{Partition: "mqtt/0", Records: 2537}}
	}
	if req.Stream == "" {
		a.Failed = []string{"gateway-2 (it is unreachable)"}
	}
	return a, nil
}

// SkipDrain handles api.SkipDrain. The drain is at offset 5, and batches have ten records.
func (f *fakeAgent) SkipDrain(_ context.Context, req api.SkipRequest) (api.SkipResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recordRequest("skip %s/%d to %d reason=%q dry_run=%t", req.Stream, req.Partition, req.To, req.Reason, req.DryRun)
	if req.Partition == 1 {
		return api.SkipResponse{}, errors.New("mqtt/1 is drained by gateway-2; ask there")
	}
	if req.To == api.SkipToEnd {
		req.To = 1240
	}
	a := api.SkipResponse{First: 5, Next: max(5, req.To/10*10), FirstTime: time.UnixMilli(1_700_000_000_000), LastTime: time.UnixMilli(1_700_000_900_000)}
	a.Records = a.Next - a.First
	return a, nil
}
