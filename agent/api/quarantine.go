package api

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"cistern/gossip/base/human"
)

// DLQ describes the quarantine: the stream of records that the centre refuses for good.
type DLQ struct {
	Records int64            `json:"records"`
	Streams map[string]int64 `json:"streams"`           // number of records by stream
	Last    time.Time        `json:"last"`              // time of the newest record's refusal
	Key     string           `json:"key"`               // of the newest record: the MQTT topic, unless a route sets another key
	Reason  string           `json:"reason"`            // of the newest record's refusal
	Reasons []Rejection      `json:"reasons"`           // of all refusals, the latest last
	Retries []Retry          `json:"retries,omitempty"` // under way

	Problem string `json:"problem,omitempty"` // why the quarantine can't be opened
}

// Rejection counts the records that the centre refused for one reason.
type Rejection struct {
	Reason  string    `json:"reason"` // the name of the Kafka error
	Detail  string    `json:"detail"` // text of the newest record's error
	Records int64     `json:"records"`
	Last    time.Time `json:"last"`
}

// Retry is the progress of sending a partition's quarantined records again.
type Retry struct {
	Partition string `json:"partition"`
	Records   int64  `json:"records"` // left to send
	State     string `json:"state"`   // as in status.PartitionDrain
	Error     string `json:"error,omitempty"`
}

const (
	// maxRejections is the number of reasons that are counted separately.
	maxRejections = 8
	// otherReasons is the Reason for the sum of all others.
	otherReasons = "OTHERS"
)

// AddRejection adds r to the entry with the same reason. all is sorted by Last, and so is the result.
func AddRejection(all []Rejection, r Rejection) []Rejection {
	if i := slices.IndexFunc(all, func(o Rejection) bool { return o.Reason == r.Reason }); i >= 0 {
		if o := all[i]; o.Last.After(r.Last) {
			r.Detail, r.Last = o.Detail, o.Last
		}
		r.Records += all[i].Records
		all = slices.Delete(all, i, i+1)
	}
	at := len(all)
	for at > 0 && all[at-1].Last.After(r.Last) {
		at--
	}
	all = slices.Insert(all, at, r)
	if len(all) <= maxRejections {
		return all
	}
	rest := all[1]
	rest.Reason, rest.Records = otherReasons, rest.Records+all[0].Records
	return AddRejection(all[2:], rest)
}

// String returns the number of records by stream, the reasons, the newest record's key,
// and the retries under way.
func (q *DLQ) String() string {
	var streams, reasons, retries []string
	for _, name := range slices.Sorted(maps.Keys(q.Streams)) {
		streams = append(streams, human.Plural(q.Streams[name], "record")+" of "+name)
	}
	for _, r := range slices.Backward(q.Reasons) {
		reasons = append(reasons, fmt.Sprintf("%s for %s", human.Count(r.Records), r.Reason))
	}
	text := human.Names(streams)
	if len(reasons) > 1 {
		text += ", " + strings.Join(reasons, ", ")
	}
	text += "; the latest"
	if q.Key != "" {
		text += fmt.Sprintf(", of %q,", q.Key)
	}
	text += " because of: " + cmp.Or(q.Reason, "not known")
	for _, r := range q.Retries {
		one := fmt.Sprintf("%s of %s", human.Plural(r.Records, "record"), r.Partition)
		if r.Error != "" {
			one += " (" + r.State + ": " + r.Error + ")"
		}
		retries = append(retries, one)
	}
	if len(retries) > 0 {
		text += "; being sent again: " + human.Names(retries)
	}
	return text
}

// GatewaysWithDLQ returns the names of the other gateways that have records in their quarantine.
func (s *Site) GatewaysWithDLQ() []string {
	return s.OthersAlive(func(m *Member) bool { return m.HasDLQ })
}
