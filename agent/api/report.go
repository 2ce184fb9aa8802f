package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"cistern/agent/config/configdata"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
)

// ReportVersion is the version of the Report format. Adding fields does not change it.
const ReportVersion = 2

// Limits that keep a Report's record small.
const (
	MaxReportBytes    = 64 << 10 // of the JSON; larger reports are ignored
	MaxLedgerBytes    = 36 << 10 // of the JSON of Delivery.Logs, not counting the last one
	MaxReportStreams  = 32
	MaxReportWarnings = 8
	MaxReportDoubts   = 128 // more than any gateway sends
	MaxReportDetail   = 400 // bytes of a warning's detail
	MaxReportName     = 32  // bytes of the device and the user in a Subject
	MaxNameBytes      = 255 // of a site, a gateway, or a name in a ledger; reports with longer ones are ignored
)

// Report is a short summary of one gateway's state. The gateway sends it upstream every two minutes, and
// immediately when a warning is raised or cleared. Its JSON is the record value in metadata.StatusStream and
// in the upstream topic of the same name. The record key is Report.Key.
type Report struct {
	Version     int       `json:"version"` // ReportVersion
	Site        string    `json:"site"`
	Gateway     string    `json:"gateway"`
	ID          string    `json:"id,omitempty"` // distinguishes gateways with the same site and name; shared by the members of a site
	Software    string    `json:"software"`     // version of Cistern
	Time        time.Time `json:"time"`         // according to the gateway's clock
	Clock       string    `json:"clock"`        // as in Gateway.Clock
	NextSeconds int       `json:"next_seconds"` // the next report is due within this time; 0 if the gateway is stopping
	Started     time.Time `json:"started"`

	SiteKey string `json:"site_key,omitempty"` // the start of its fingerprint, which tells sites with one name apart; "" if standalone

	PreviousKeys []string `json:"previous_keys,omitempty"` // of the gateway's earlier reports, which it has yet to delete upstream

	Backlog        Backlog        `json:"backlog"`                // of all streams
	Streams        []ReportStream `json:"streams"`                // the largest backlog first, at most MaxReportStreams
	MoreStreams    int            `json:"more_streams,omitempty"` // number of streams omitted
	SiteOnly       []string       `json:"site_only,omitempty"`    // streams that are never sent upstream; at most MaxReportStreams
	Durability     Durability     `json:"durability,omitzero"`
	Delivery       Delivery       `json:"delivery,omitzero"`
	Doubts         []Doubt        `json:"doubts,omitempty"`
	Rates          Rates          `json:"rates"`
	Counters       Counters       `json:"counters"`
	Uplink         string         `json:"uplink"`                    // as in status.Uplink.State
	Upstream       string         `json:"upstream,omitempty"`        // as in status.Uplink.Kind
	Devices        int64          `json:"devices"`                   // connected MQTT clients
	DevicesOffline int64          `json:"devices_offline,omitempty"` // as in MQTT; every gateway counts those of the whole site

	Leads           int      `json:"leads"`                          // number of partitions that it leads
	UnderReplicated int      `json:"under_replicated,omitempty"`     // among the partitions that this gateway is responsible for
	OutOfSync       int      `json:"replicas_out_of_sync,omitempty"` // replicas of those partitions
	Leaderless      int      `json:"leaderless,omitempty"`           // likewise
	Unreachable     []string `json:"unreachable,omitempty"`          // gateways of the site that this one can't reach
	Left            []string `json:"left,omitempty"`                 // gateways of the site that were shut down deliberately

	FreeBytes         int64    `json:"free_bytes"`                    // on the journal's file system
	BacklogPercent    float64  `json:"backlog_percent,omitempty"`     // Storage.BacklogBytes of Storage.CapacityBytes
	DailyWrittenBytes int64    `json:"daily_written_bytes,omitempty"` // to the journal's disk; 0 if unknown
	MemoryBytes       int64    `json:"memory_bytes,omitempty"`        // RSS
	Forecast          Forecast `json:"forecast,omitzero"`
	DiskLifeUsed      *float64 `json:"disk_life_used_percent,omitempty"` // percent; nil if the disk does not report it
	Celsius           *float64 `json:"celsius,omitempty"`                // of the hottest sensor; nil without a sensor

	Changes     []configdata.Outcome `json:"config_changes,omitempty"` // as in SiteConfigState
	UserChanges []configdata.Outcome `json:"user_changes,omitempty"`   // likewise

	Warnings     []ActiveWarning `json:"warnings"`                // most severe first, each with its hint; at most MaxReportWarnings
	MoreWarnings int             `json:"more_warnings,omitempty"` // number of warnings omitted
}

// ReportStream is the part of a stream that a gateway is responsible for: the partitions that it leads, and
// the records that are orphaned on it. If a partition's leader is unreachable, the first reachable
// replica is responsible. The sum over a site's live gateways is therefore the site's backlog.
type ReportStream struct {
	Name    string  `json:"name"`
	Backlog Backlog `json:"backlog"`
}

// MaxClockError is how far a gateway's clock may be off before Delivery.DrainedUpTo is not trusted.
const MaxClockError = time.Minute

// Delivery says what the upstream should have of the logs on one gateway's disk.
type Delivery struct {
	// DrainedUpTo is the time of the oldest undrained record, or the current time if there is none. It is zero if that
	// record can't be read, or is dated in the future.
	DrainedUpTo time.Time `json:"drained_up_to,omitzero"`
	Members     int       `json:"members,omitempty"` // number of gateways in the site; 0 if standalone

	// These say whether Report.Doubts has the causes cluster_replaced, rejected and dead_letters. Version 0.10.0 has only them.
	LacksEarlier   bool `json:"lacks_earlier,omitempty"`
	HasRejected    bool `json:"has_rejected,omitempty"`
	HasDeadLetters bool `json:"has_dead_letters,omitempty"`

	DeletedDeadLetters int64 `json:"deleted_dead_letters,omitempty"` // by operators, since the data directory was created

	Logs     []status.Ledger `json:"logs,omitempty"`      // of all logs that have ever had a record
	MoreLogs int             `json:"more_logs,omitempty"` // number of logs omitted for MaxLedgerBytes
}

// Rates are averages over the last 30 seconds.
type Rates struct {
	Received     float64 `json:"received"`      // messages per second, from devices and bridges
	Drained      float64 `json:"drained"`       // records per second
	DrainedBytes float64 `json:"drained_bytes"` // bytes per second
}

// Add adds o to r.
func (r *Rates) Add(o Rates) {
	r.Received += o.Received
	r.Drained += o.Drained
	r.DrainedBytes += o.DrainedBytes
}

// Counters are totals, from which a reader can compute what happened between two reports. All but Discarded restart
// with the process.
type Counters struct {
	Received         int64 `json:"received"` // as in Rates
	Drained          int64 `json:"drained"`
	ConnectsRejected int64 `json:"connects_rejected,omitempty"`
	Discarded        int64 `json:"discarded,omitempty"` // undrained records that this gateway's replicas lost or dropped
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

// Warnings returns the warnings on which the health summary is based: Health, plus SiteForming even during
// its grace period. The grace period avoids log messages and alerts at startup, but devices can't connect
// during it.
func (d *Document) Warnings() []ActiveWarning {
	if d.Site == nil || d.Site.Formed || slices.ContainsFunc(d.Health, func(a ActiveWarning) bool { return a.Code == SiteForming }) {
		return d.Health
	}
	return append([]ActiveWarning{{Warning: SiteForming.Warning(), Detail: d.Site.FormingDetail(), Since: d.Gateway.Started}}, d.Health...)
}

// Report returns the gateway's report as JSON, which may contain fields that this version does not know. It
// returns an error if the report exceeds MaxReportBytes, or one of the errors listed at [Client].
func (c *Client) Report(ctx context.Context) ([]byte, error) {
	value, err := call[json.RawMessage](ctx, c, "GET /api/v1/report", nil)
	if err != nil {
		return nil, err
	}
	var short bytes.Buffer
	err = json.Compact(&short, value)
	if short.Len() > MaxReportBytes { // it would be stored on disk and sent upstream
		return nil, fmt.Errorf("a report of %s exceeds the limit of %s", human.Bytes(int64(short.Len())), human.Bytes(MaxReportBytes))
	}
	return short.Bytes(), err
}
