package api

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"cistern/agent/config/siteconfig"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// ReportVersion is the version of the format of a Report. New fields don't change it.
const ReportVersion = 1

// Limits of a Report, so that its record stays small.
const (
	ReportBytesMax    = 64 << 10 // of the JSON; larger reports are ignored
	ReportStreamsMax  = 32
	ReportWarningsMax = 8
	reportDetailMax   = 300 // bytes of a warning's detail
	reportNameMax     = 32  // bytes of the device and the user in a Subject
)

// Report is the short state of one gateway. The gateway sends it to the centre about once a minute, and at
// once when a warning begins or ends. Its JSON is the value of the records in metadata.StatusStream, and of
// the topic with that name at the centre. Their key is Report.Key.
type Report struct {
	Version     int       `json:"version"` // ReportVersion
	Site        string    `json:"site"`
	Gateway     string    `json:"gateway"`
	ID          string    `json:"id,omitempty"` // distinguishes gateways of the same site and name; members of a site share it
	Software    string    `json:"software"`     // version of Cistern
	Time        time.Time `json:"time"`         // by the gateway's clock
	Clock       string    `json:"clock"`        // as in Gateway.Clock
	NextSeconds int       `json:"next_seconds"` // the next report is made within this time; 0: the gateway stops
	Started     time.Time `json:"started"`

	Backlog     Backlog        `json:"backlog"`                // of all streams
	Streams     []ReportStream `json:"streams"`                // the largest backlog first, at most ReportStreamsMax
	MoreStreams int            `json:"more_streams,omitempty"` // number of streams that are left out
	SiteOnly    []string       `json:"site_only,omitempty"`    // streams that never go to the centre, at most ReportStreamsMax
	Durability  Durability     `json:"durability,omitzero"`
	Rates       Rates          `json:"rates"`
	Uplink      string         `json:"uplink"`           // as in drain.Uplink.State
	Centre      string         `json:"centre,omitempty"` // as in drain.Uplink.Kind
	Devices     int64          `json:"devices"`          // connected MQTT clients

	Leads           int      `json:"leads"`                      // partitions
	UnderReplicated int      `json:"under_replicated,omitempty"` // of the partitions that this gateway answers for
	Leaderless      int      `json:"leaderless,omitempty"`       // the same
	Away            []string `json:"away,omitempty"`             // gateways of the site that this one can't reach
	Left            []string `json:"left,omitempty"`             // gateways of the site that have stopped by order

	FreeBytes    int64    `json:"free_bytes"` // of the file system with the journal
	Forecast     Forecast `json:"forecast,omitzero"`
	CardLifeUsed *float64 `json:"card_life_used,omitempty"` // percent; nil if the card does not report it
	Celsius      *float64 `json:"celsius,omitempty"`        // of the hottest sensor; nil without a sensor

	Changes []siteconfig.Outcome `json:"settings_changes,omitempty"` // as in SettingsState

	Warnings     []ActiveWarning `json:"warnings"`                // worst first, each with its advice; at most ReportWarningsMax
	MoreWarnings int             `json:"more_warnings,omitempty"` // number of warnings that are left out
}

// ReportStream is the part of a stream that a gateway answers for: the partitions that it leads, and the
// records that are parked or set aside there. For a partition whose leader is not in touch, the first replica
// in touch answers. So the sum over the living gateways of a site is the site's backlog.
type ReportStream struct {
	Name    string  `json:"name"`
	Backlog Backlog `json:"backlog"`
}

// Rates are means of the last 30 seconds.
type Rates struct {
	Received     float64 `json:"received"`      // messages a second, from devices and external brokers
	Drained      float64 `json:"drained"`       // records a second
	DrainedBytes float64 `json:"drained_bytes"` // bytes a second
}

// Add adds o to r.
func (r *Rates) Add(o Rates) {
	r.Received += o.Received
	r.Drained += o.Drained
	r.DrainedBytes += o.DrainedBytes
}

// Key returns the key of the report's record.
func (r *Report) Key() string { return ReportKey(r.Site, r.Gateway, r.ID) }

// ReportKey returns the key of the reports of a gateway: SITE/GATEWAY@ID, or SITE/GATEWAY if id is "".
func ReportKey(site, gateway, id string) string {
	if id == "" {
		return site + "/" + gateway
	}
	return site + "/" + gateway + "@" + id
}

// NewReport returns the report of the gateway that d describes. The next one has to follow within next. It is 0 for the
// last report before a stop.
func NewReport(d *Document, next time.Duration) *Report {
	r := &Report{
		Version: ReportVersion, Site: d.Gateway.Site, Gateway: d.Gateway.Name, ID: d.Gateway.ID, Software: d.Gateway.Version,
		Time: time.Now().UTC().Truncate(time.Second), Clock: d.Gateway.Clock, NextSeconds: int(math.Ceil(next.Seconds())),
		Started: d.Gateway.Started.UTC().Truncate(time.Second),
		Uplink:  d.Uplink.State, Centre: d.Uplink.Kind, Devices: d.MQTT.Clients, FreeBytes: d.Storage.FreeBytes, Forecast: d.Storage.Forecast,
		Rates: Rates{roundRate(d.MQTT.ReceivedPerSecond), roundRate(d.Uplink.RecordsPerSecond), roundRate(d.Uplink.BytesPerSecond)},
	}
	r.addStreams(d)
	r.Durability = d.Durability()
	r.Left = d.Site.Names(func(m *Member) bool { return m.State == MemberLeft })
	r.Away = d.Site.Names((*Member).IsDead)
	r.addBoard(d.Board)
	for _, o := range cmp.Or(d.Settings, new(SettingsState)).Changes {
		o.Reason = shorten(o.Reason, reportDetailMax)
		r.Changes = append(r.Changes, o)
	}
	all := d.Warnings()
	r.Warnings = slices.Clone(all[:min(len(all), ReportWarningsMax)])
	r.MoreWarnings = len(all) - len(r.Warnings)
	for i := range r.Warnings {
		w := &r.Warnings[i]
		w.Since = w.Since.UTC().Truncate(time.Second)
		w.Detail = shorten(w.Detail, reportDetailMax)
	}
	return r
}

// Warnings returns the warnings for a verdict. Those are Health, and SiteForming already within its grace period: that spares
// logs and alerts at a start, but devices can't connect meanwhile.
func (d *Document) Warnings() []ActiveWarning {
	if d.Site == nil || d.Site.Formed || slices.ContainsFunc(d.Health, func(a ActiveWarning) bool { return a.Code == SiteForming }) {
		return d.Health
	}
	return append([]ActiveWarning{{Warning: SiteForming.Warning(), Detail: d.Site.WaitsFor, Since: d.Gateway.Started}}, d.Health...)
}

// addStreams sums the partitions that the gateway answers for, by the streams' names at the centre.
func (r *Report) addStreams(d *Document) {
	byName := map[string]*Backlog{}
	for i := range d.Streams {
		s := &d.Streams[i]
		if metadata.IsReserved(s.Name) && s.Origin == "" {
			continue
		}
		backlog := r.countPartitions(d, s)
		if s.isKept() && len(r.SiteOnly) < ReportStreamsMax {
			r.SiteOnly = append(r.SiteOnly, s.Name)
		}
		if s.SiteOnly {
			continue
		}
		name := cmp.Or(s.Origin, s.Name)
		sum := byName[name]
		if sum == nil {
			sum = &Backlog{OldestSeconds: -1}
			byName[name] = sum
		}
		sum.Add(backlog)
		if s.Parked != nil && s.Parked.Records > 0 { // without confirmed records, the age is that of unconfirmed ones
			sum.Add(Backlog{s.Parked.Records, s.Parked.Bytes, s.Parked.OldestSeconds})
		}
	}
	r.Backlog.OldestSeconds = -1
	r.Streams = make([]ReportStream, 0, len(byName)) // [] in JSON, not null
	for name, b := range byName {
		b.OldestSeconds = float64(int64(b.OldestSeconds))
		r.Backlog.Add(*b)
		r.Streams = append(r.Streams, ReportStream{name, *b})
	}
	slices.SortFunc(r.Streams, func(a, b ReportStream) int {
		return cmp.Or(cmp.Compare(b.Backlog.Records, a.Backlog.Records), cmp.Compare(a.Name, b.Name))
	})
	r.MoreStreams = max(0, len(r.Streams)-ReportStreamsMax)
	r.Streams = r.Streams[:len(r.Streams)-r.MoreStreams]
}

// countPartitions counts the partitions of s that the gateway answers for, and returns their backlog.
func (r *Report) countPartitions(d *Document, s *Stream) Backlog {
	sum := Backlog{OldestSeconds: -1}
	for i := range s.Partitions {
		p := &s.Partitions[i]
		if !d.answersFor(p, r.NextSeconds == 0) {
			continue
		}
		sum.Add(p.Backlog)
		if d.Site == nil || p.Role == RoleLeader {
			r.Leads++
		}
		if p.UnderReplicated {
			r.UnderReplicated++
		}
		if d.Site != nil && p.Leader == "" {
			r.Leaderless++
		}
	}
	return sum
}

// answersFor reports whether the gateway counts a partition in its reports: it leads the partition. If the
// leader is not in touch, it is the first replica in touch that does. A gateway that stops counts only
// partitions that it can't hand over.
func (d *Document) answersFor(p *Partition, stops bool) bool {
	if d.Site == nil || p.Leader == d.Gateway.Name && !stops {
		return true
	}
	inTouch := func(name string) bool {
		m := d.Site.Member(name)
		return m != nil && (m.Self || m.isPresent()) && !(m.Self && stops)
	}
	if inTouch(p.Leader) {
		return false
	}
	candidates := slices.Concat(p.ISR, p.ELR, p.Replicas) // one that lags behind knows only a part of the backlog
	first := slices.IndexFunc(candidates, inTouch)
	if first < 0 {
		return p.Leader == d.Gateway.Name
	}
	return candidates[first] == d.Gateway.Name
}

// addBoard adds the wear of the journal's card, and the highest temperature.
func (r *Report) addBoard(b *Board) {
	if b == nil {
		return
	}
	for i := range b.Disks {
		if used := b.Disks[i].LifeUsed(); b.Disks[i].Device == b.DataOn && used > 0 {
			r.CardLifeUsed = new(float64(used))
		}
	}
	if len(b.Temperatures) > 0 {
		r.Celsius = new(b.Hottest())
	}
}

// roundRate rounds to one decimal, which keeps the JSON short.
func roundRate(r float64) float64 { return math.Round(r*10) / 10 }

// shorten returns at most sizeMax bytes of s, and an ellipsis if it was longer.
func shorten(s string, sizeMax int) string {
	if len(s) <= sizeMax {
		return s
	}
	return strings.ToValidUTF8(s[:sizeMax], "") + "…"
}

// Report returns the gateway's report as JSON. It may have fields that this version does not know.
func (c *Client) Report(ctx context.Context) ([]byte, error) {
	value, err := call[json.RawMessage](ctx, c, "GET /report", nil)
	if err != nil {
		return nil, err
	}
	var short bytes.Buffer
	err = json.Compact(&short, value)
	if short.Len() > ReportBytesMax { // it would be stored on flash, and sent to the centre
		return nil, fmt.Errorf("a report of %s, at most %s are accepted", human.Bytes(int64(short.Len())), human.Bytes(ReportBytesMax))
	}
	return short.Bytes(), err
}
