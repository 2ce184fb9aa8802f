package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/bridge/auth/operator"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// fakeGateway is a gateway that only has a status server. It returns the status from a script, and
// records the admin requests that it receives.
type fakeGateway struct {
	mu       sync.Mutex
	doc      *api.Document
	requests []string
}

// newFakeGateway returns a fake gateway with a status, which is in JSON.
func newFakeGateway(t testing.TB, status string) *fakeGateway {
	f := &fakeGateway{doc: new(api.Document)}
	await.NoError(t, json.Unmarshal([]byte(status), f.doc))
	return f
}

// server returns a server with a socket in the directory data. It handles the requests that suit the status.
func (f *fakeGateway) server(t testing.TB, data string) *admin.Server {
	await.NoError(t, os.MkdirAll(data, 0o700))
	server := &admin.Server{Socket: filepath.Join(data, "cistern.sock"), Gatherer: f}
	if f.doc.Site != nil {
		api.Evacuate.Handle(server, f.Evacuate)
		api.RemoveMember.Handle(server, f.RemoveMember)
		api.Elect.Handle(server, f.Elect)
	}
	if f.doc.Uplink.State != "none" {
		api.PauseDrain.Handle(server, f.PauseDrain)
		api.SkipDrain.Handle(server, f.SkipDrain)
		api.RetryDrain.Handle(server, f.RetryDrain)
	}
	return server
}

// openSitePort lets a server accept remote commands until the test ends, and returns the port's address.
func openSitePort(t testing.TB, server *admin.Server, keyFile string) string {
	key, err := sitekey.Load(keyFile)
	await.NoError(t, err)
	port, err := transport.Listen("127.0.0.1:0", key, "gateway-1")
	await.NoError(t, err)
	port.Logger = slog.New(slog.DiscardHandler)
	server.Remote = port.Listener(api.Protocol)
	server.AdmitOperator = (&operator.Authenticator{File: filepath.Join(filepath.Dir(server.Socket), "operator")}).Admit
	background(t, port.Run)
	return port.Addr().String()
}

// serve runs the server of a fake gateway until the test ends.
func serve(t testing.TB, server *admin.Server) {
	await.NoError(t, server.Listen())
	background(t, server.Run)
}

// background runs a part of a fake gateway until the test ends.
func background(t testing.TB, run func(context.Context) error) {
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
func (f *fakeGateway) allRequests() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return strings.Join(f.requests, "\n")
}

func (f *fakeGateway) recordRequest(format string, args ...any) {
	f.requests = append(f.requests, fmt.Sprintf(format, args...))
}

// Status implements admin.Gatherer.
func (f *fakeGateway) Status() *api.Document {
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
func (f *fakeGateway) Devices(_ context.Context, q api.DeviceQuery) *api.DeviceList {
	all := []status.Device{
		{Client: "press-7", User: "hall-1", Address: "10.0.0.17", Connected: true, Seen: time.Now().Add(-12 * time.Second), Messages: 48211, QoS: []int{0, 1}, Rate: 2.5,
			Since: time.Now().Add(-time.Hour), Protocol: "5.0", KeepAliveSeconds: 60,
			Published: time.Now().Add(-40 * time.Second), Topics: []string{"hall/temp", "hall/raw", "hall/\x1b[2J"}, MoreTopics: true},
		{Client: "boiler", Address: "10.0.0.19", Connected: true, Silent: true, Seen: time.Now(), Published: time.Now().Add(-3 * time.Hour)},
		{Client: "valve-3", Seen: time.Now().Add(-26 * time.Hour), Persistent: true},
		{Client: "meter", Address: "10.0.0.18", Connected: true, Seen: time.Now()},
		{Client: "meter-2", Seen: time.Now().Add(-time.Hour), Absence: status.AbsenceUnexpected, LastGateway: "gateway-2",
			LastDisconnect: status.Disconnect{Time: time.Now().Add(-time.Hour), Reason: "connection lost"}},
	}
	if q.Client != "" {
		all[0].Session = &status.Session{Subscriptions: []status.Subscription{{Filter: "press/\x1b[2J", QoS: 1}}, InFlight: 2, Queued: 1204}
		all[2].Session, all[3].Session = &status.Session{Incomplete: true}, &status.Session{Unknown: true}
	}
	list := admin.ListDevices(slices.Values(all), f.doc.MQTT.Problems, q)
	if q.Values && q.Client == "press-7" { // there are no logs to search
		list.Devices[0].Latest = []api.TopicValue{
			{Topic: "hall/temp", Time: list.Time.Add(-time.Hour), Payload: api.Payload{Text: "71\n\x1b[2J", Size: 7}},
			{Topic: "hall/raw", Time: list.Time.Add(-time.Hour), Payload: api.Payload{Binary: []byte{0xff, 1}, Size: 2}},
		}
	}
	return list
}

// Tail implements admin.Gatherer.
func (f *fakeGateway) Tail(context.Context, api.TailQuery, func(*api.TailRecord) error) error {
	return errors.New("there are no records")
}

// Evacuate handles api.Evacuate. Leadership moves immediately.
func (f *fakeGateway) Evacuate(_ context.Context, req api.MemberRequest) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recordRequest("evacuate %s %t", req.Name, req.On)
	f.doc.Site.Member(req.Name).Leads = 0
	return nil
}

// RemoveMember handles api.RemoveMember.
func (f *fakeGateway) RemoveMember(_ context.Context, req api.MemberRequest) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recordRequest("remove %s", req.Name)
	return nil
}

// Elect handles api.Elect. Partition 0 of each stream can have a clean election, the others
// only an unclean one.
func (f *fakeGateway) Elect(_ context.Context, req api.ElectRequest) (api.ElectResponse, error) {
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
func (f *fakeGateway) PauseDrain(_ context.Context, req api.PauseRequest) (api.PauseResponse, error) {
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
func (f *fakeGateway) RetryDrain(_ context.Context, req api.RetryRequest) (a api.RetryResponse, err error) {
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
func (f *fakeGateway) SkipDrain(_ context.Context, req api.SkipRequest) (api.SkipResponse, error) {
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
