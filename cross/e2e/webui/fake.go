package main

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/bridge/problem"
	"cistern/bridge/status"
)

// plant fakes the state of one three-node site, or of many sites as seen from the upstream.
type plant struct {
	gateways int
	paused   atomic.Bool
	started  time.Time
	endTail  func() error // if set, it ends each tail after the first record
	pauseErr error        // if set, pausing fails
}

const perSite = 3 // gateways per site

func newPlant(gateways int) *plant { return &plant{gateways: gateways, started: time.Now()} }

func (p *plant) isFleet() bool { return p.gateways > perSite }

// backlog returns a gateway's backlog at the given time. The first site's uplink was down for hours and came
// back minutes ago.
func (p *plant) backlog(number int, at time.Time) int64 {
	const outage, up = 6 * time.Hour, 18 * time.Minute
	const received, drained = 4.2, 38 // records per second
	recovered := p.started.Add(-up)
	pending := 20 + 10*math.Sin(float64(at.Unix())/7+float64(number))
	if down := at.Sub(recovered.Add(-outage)); down > 0 && number < perSite {
		pending += received*min(down, outage).Seconds() - drained*max(0, at.Sub(recovered).Seconds())
	}
	return int64(max(pending, float64(number%7)))
}

// View implements webui.Source.
func (p *plant) View(_ context.Context, site string) fleet.View {
	now := time.Now()
	var all []fleet.Gateway
	for n := range p.gateways {
		if g := p.gateway(n, now); site == "" || g.Site == site {
			all = append(all, g)
		}
	}
	if p.isFleet() {
		return fleet.NewView(now, site, all)
	}
	v := fleet.NewView(now, all[0].Site, all)
	v.Gateway = all[0].Name
	return v
}

func (p *plant) gateway(n int, now time.Time) fleet.Gateway {
	site := "bremen"
	if p.isFleet() {
		site = fmt.Sprintf("plant-%03d", n/perSite+1)
	}
	records := p.backlog(n, now)
	life := float64(3 + n%40)
	celsius := 48.5 + float64(n%9)
	b := api.Backlog{Records: records, Bytes: records * 212, OldestSeconds: float64(records) / 4.2}
	alarms := api.Backlog{OldestSeconds: -1}
	r := &api.Report{
		Version: api.ReportVersion, Site: site, Gateway: fmt.Sprintf("gateway-%d", n%perSite+1), Software: "0.10.0",
		Time: now, Clock: "synced", NextSeconds: 60, Started: p.started.Add(-76 * time.Hour),
		Backlog: b, Streams: []api.ReportStream{{Name: "mqtt", Backlog: b}, {Name: "alarms", Backlog: alarms}},
		Rates: api.Rates{Received: 4.2 + float64(n%7)/10, Drained: 42, DrainedBytes: 8900}, Uplink: status.UplinkUp, Upstream: "kafka", Devices: int64(37 + n%7),
		Leads: 4, FreeBytes: 21 << 30, DiskLifeUsed: &life, Celsius: &celsius, Warnings: []api.ActiveWarning{},
		Forecast: api.Forecast{State: api.ForecastSteady, Seconds: int64(425+n%90) * 24 * 3600},
	}
	warn := func(c api.Code, detail string) {
		r.Warnings = append(r.Warnings, api.ActiveWarning{Warning: c.Warning(), Detail: detail, Since: now.Add(-47 * time.Minute)})
	}
	if p.paused.Load() {
		warn(api.DrainPaused, fmt.Sprintf("The records of alarms/%d, mqtt/%d are accumulating on disk.", n%perSite, n%perSite))
		r.Rates.Drained = 0
		r.Forecast.State = api.ForecastFilling
	}
	if n >= perSite {
		r.Rates.Drained = r.Rates.Received
	}
	g := fleet.Gateway{Site: site, Name: r.Gateway, State: fleet.Alive, SeenSeconds: float64(n % 50), Report: r}
	switch {
	case n == 0:
		warn(api.DevicesRejected, `The gateway rejected valve-3 (user "valve-3", 10.0.0.217) 12 times: wrong password.`)
		r.Warnings[len(r.Warnings)-1].Subject = api.Subject{Device: "valve-3", User: "valve-3", WrongPassword: true}
	case n%71 == 16:
		g.State = fleet.Unresponsive
		g.SeenSeconds = 5200
		g.OfflineSince = now.Add(-5200 * time.Second)
	case n%53 == 20:
		warn(api.UplinkDown, "The last attempt failed: dial tcp 203.0.113.9:9093: i/o timeout.")
		r.Uplink = status.UplinkDown
		r.Rates.Drained = 0
		r.Forecast.State = api.ForecastFilling
	}
	return g
}

// History implements webui.Source.
func (p *plant) History(site string) (h fleet.History) {
	gateways := p.gateways
	now := time.Now()
	if site != "" {
		gateways = min(gateways, perSite)
	}
	for at := now.Add(-24 * time.Hour); !at.After(now); at = at.Add(fleet.HistoryStep) {
		records := perSite * p.backlog(0, at)
		before := perSite * p.backlog(0, at.Add(-fleet.HistoryStep))
		in := float32(gateways) * float32(4.2+math.Sin(float64(at.Unix())/9000)/3)
		out := max(0, in-float32(records-before)/float32(fleet.HistoryStep.Seconds()))
		h.Times = append(h.Times, at.Unix())
		h.Records = append(h.Records, &records)
		h.In = append(h.In, &in)
		h.Out = append(h.Out, &out)
		h.Partial = append(h.Partial, false)
	}
	return h
}

// Status implements admin.Gatherer.
func (p *plant) Status() *api.Document {
	now := time.Now()
	names := []string{"gateway-1", "gateway-2", "gateway-3"}
	r := p.gateway(0, now).Report
	d := &api.Document{
		Gateway: api.Gateway{Name: r.Gateway, Site: r.Site, Version: r.Software, Started: r.Started, UptimeSeconds: now.Sub(r.Started).Seconds(), Clock: r.Clock},
		Health:  r.Warnings, Site: &api.Site{Name: r.Site, Formed: true},
		Uplink:  status.Uplink{Kind: "kafka", State: r.Uplink, Since: now.Add(-9 * time.Hour), Brokers: []string{"kafka.example.com:9093"}},
		Process: api.Process{PID: 612, RSSBytes: 58 << 20, AnonymousBytes: 37 << 20},
	}
	d.Storage.UsedBytes = 1340 << 20
	d.Storage.MaxBytes = 8 << 30
	d.Storage.FreeBytes = r.FreeBytes
	d.Storage.BacklogBytes = 28 * r.Backlog.Records
	d.Storage.CapacityBytes = 8064 << 20
	d.Storage.Forecast = r.Forecast
	for _, s := range r.Streams {
		stream := api.Stream{Name: s.Name, Backlog: s.Backlog}
		for n := range 3 {
			leader := names[n]
			part := api.Partition{Partition: int32(n), Backlog: api.Backlog{OldestSeconds: -1}}
			part.Leader = leader
			part.Drainer = leader
			part.Replicas = names
			part.ISR = names
			part.Role = api.RoleFollower
			part.Cursor = -1
			if n == 0 {
				part.Role = api.RoleLeader
				part.Cursor = 7
				part.State = status.DrainActive
				part.Backlog = s.Backlog
				part.RecordsPerSecond = r.Rates.Drained
				part.Followers = []api.Follower{{Name: names[1]}, {Name: names[2], Lag: 3}}
				if part.Paused = p.paused.Load(); part.Paused {
					part.State = status.DrainPaused
				}
			}
			stream.Partitions = append(stream.Partitions, part)
		}
		d.Streams = append(d.Streams, stream)
	}
	d.Complete()
	return d
}

// Devices implements admin.Gatherer.
func (p *plant) Devices(_ context.Context, q api.DeviceQuery) *api.DeviceList {
	now := time.Now()
	return admin.ListDevices(func(yield func(status.Device) bool) {
		for n := range 121 {
			name := fmt.Sprintf("press-%d", n+1)
			d := status.Device{Client: name, User: "press", Address: fmt.Sprintf("10.0.0.%d", n+11), Connected: n%17 != 3, Seen: now.Add(-time.Duration(n%9) * time.Second), Rate: float64(n%5) / 3}
			d.Since = now.Add(-9 * time.Hour)
			d.Protocol = "3.1.1"
			d.KeepAliveSeconds = 60
			d.Persistent = true
			d.Topics = []string{fmt.Sprintf("bremen/line%d/press%d/temp", n/2+1, n+1)}
			d.Fingerprints = p.fingerprints(n + 1)
			d.Published = d.Seen
			if name == "press-7" {
				d.Published = now.Add(-2 * time.Hour)
				d.Silent = true
				d.Rate = 0
			}
			if !d.Connected {
				d.Seen = now.Add(-3 * time.Hour)
				d.Published = d.Seen
				d.Absence = status.AbsenceExpected
				d.LastGateway = "gateway-2"
				d.LastDisconnect = status.Disconnect{Time: d.Seen, Reason: "clean disconnect"}
			}
			if name == "press-4" {
				d.Absence = status.AbsenceUnexpected
				d.LastDisconnect.Reason = "keep-alive timeout: it sent nothing for 1.5 times its keep alive"
			}
			if q.Client != "" {
				d.Session = &status.Session{Subscriptions: []status.Subscription{{Filter: "bremen/<b>press</b>/#", QoS: 1}}, Queued: 1204}
			}
			if q.Client != "" && d.Connected {
				d.Session.Queued = 0
				d.Session.Incomplete = true
			}
			if !yield(d) {
				return
			}
		}
	}, []problem.Problem{{Kind: problem.DevicesRejected, Client: "valve-3", User: "valve-3", Address: "10.0.0.217", Reason: "wrong password", Count: 12, Last: now.Add(-20 * time.Second)}}, q)
}

// Tail implements admin.Gatherer.
func (p *plant) Tail(ctx context.Context, q api.TailQuery, emit func(*api.TailRecord) error) error {
	for n := 0; ; n++ {
		topic := fmt.Sprintf("bremen/line%d/press%d/temp", n%3+1, n%7+1)
		value := fmt.Sprintf(`{"c":%.1f,"n":%d}`, 61+9*math.Sin(float64(n)/5), n)
		if strings.HasPrefix(topic, strings.TrimRight(q.Filter, "#")) {
			if err := emit(&api.TailRecord{Stream: "mqtt", Offset: int64(n), Time: time.Now(), Topic: topic, Key: topic, Value: &value}); err != nil {
				return err
			}
		}
		if p.endTail != nil {
			return p.endTail()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(300 * time.Millisecond):
		}
	}
}

// PauseDrain handles api.PauseDrain.
func (p *plant) PauseDrain(_ context.Context, o api.PauseRequest) (api.PauseResponse, error) {
	if p.pauseErr != nil {
		return api.PauseResponse{}, p.pauseErr
	}
	p.paused.Store(o.On)
	return api.PauseResponse{Done: []string{"mqtt/0"}}, nil
}
