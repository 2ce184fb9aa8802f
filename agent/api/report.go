package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"cistern/agent/config/configdata"
	"cistern/gossip/base/human"
)

// ReportVersion is the version of the format of a Report. New fields don't change it.
const ReportVersion = 1

// Limits of a Report, so that its record stays small.
const (
	MaxReportBytes    = 64 << 10 // of the JSON; larger reports are ignored
	MaxReportStreams  = 32
	MaxReportWarnings = 8
	MaxReportDetail   = 300 // bytes of a warning's detail
	MaxReportName     = 32  // bytes of the device and the user in a Subject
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
	Streams     []ReportStream `json:"streams"`                // the largest backlog first, at most MaxReportStreams
	MoreStreams int            `json:"more_streams,omitempty"` // number of streams that are left out
	SiteOnly    []string       `json:"site_only,omitempty"`    // streams that never go to the centre, at most MaxReportStreams
	Durability  Durability     `json:"durability,omitzero"`
	Rates       Rates          `json:"rates"`
	Uplink      string         `json:"uplink"`             // as in status.Uplink.State
	Upstream    string         `json:"upstream,omitempty"` // as in status.Uplink.Kind
	Devices     int64          `json:"devices"`            // connected MQTT clients

	Leads           int      `json:"leads"`                      // partitions
	UnderReplicated int      `json:"under_replicated,omitempty"` // of the partitions that this gateway answers for
	Leaderless      int      `json:"leaderless,omitempty"`       // the same
	Unreachable     []string `json:"unreachable,omitempty"`      // gateways of the site that this one can't reach
	Left            []string `json:"left,omitempty"`             // gateways of the site that have stopped by order

	FreeBytes    int64    `json:"free_bytes"` // of the file system with the journal
	Forecast     Forecast `json:"forecast,omitzero"`
	DiskLifeUsed *float64 `json:"disk_life_used_percent,omitempty"` // percent; nil if the card does not report it
	Celsius      *float64 `json:"celsius,omitempty"`                // of the hottest sensor; nil without a sensor

	Changes []configdata.Outcome `json:"config_changes,omitempty"` // as in SettingsState

	Warnings     []ActiveWarning `json:"warnings"`                // worst first, each with its advice; at most MaxReportWarnings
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

// Warnings returns the warnings for a verdict. Those are Health, and SiteForming already within its grace period: that spares
// logs and alerts at a start, but devices can't connect meanwhile.
func (d *Document) Warnings() []ActiveWarning {
	if d.Site == nil || d.Site.Formed || slices.ContainsFunc(d.Health, func(a ActiveWarning) bool { return a.Code == SiteForming }) {
		return d.Health
	}
	return append([]ActiveWarning{{Warning: SiteForming.Warning(), Detail: d.Site.WaitsFor, Since: d.Gateway.Started}}, d.Health...)
}

// Report returns the gateway's report as JSON. It may have fields that this version does not know. It returns an error for a
// report above MaxReportBytes, and otherwise those of any [Client] request.
func (c *Client) Report(ctx context.Context) ([]byte, error) {
	value, err := call[json.RawMessage](ctx, c, "GET /report", nil)
	if err != nil {
		return nil, err
	}
	var short bytes.Buffer
	err = json.Compact(&short, value)
	if short.Len() > MaxReportBytes { // it would be stored on flash, and sent to the centre
		return nil, fmt.Errorf("a report of %s, at most %s are accepted", human.Bytes(int64(short.Len())), human.Bytes(MaxReportBytes))
	}
	return short.Bytes(), err
}
