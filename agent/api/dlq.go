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

// DLQ describes the dead-letter queue, the stream of records that the upstream has permanently rejected.
type DLQ struct {
	Records int64            `json:"records"`
	Streams map[string]int64 `json:"streams"`           // number of records by stream
	Last    time.Time        `json:"last"`              // when the newest record was rejected
	Key     string           `json:"key"`               // of the newest record: the MQTT topic, unless a route sets another key
	Reason  string           `json:"reason"`            // why the newest record was rejected
	Reasons []Rejection      `json:"reasons"`           // all rejections by reason, most recent last
	Retries []Retry          `json:"retries,omitempty"` // retries in progress

	Unreplicated int64  `json:"unreplicated,omitempty"` // the records that only this gateway has so far; they are in no other field but Records
	Problem      string `json:"problem,omitempty"`      // why the dead letters of an earlier version can't be read
}

// Rejection counts the records that the upstream rejected for one reason.
type Rejection struct {
	Reason  string    `json:"reason" msgpack:"reason"` // the name of the Kafka error
	Detail  string    `json:"detail" msgpack:"detail"` // text of the newest record's error
	Records int64     `json:"records" msgpack:"records"`
	Last    time.Time `json:"last" msgpack:"last"`
}

// Retry is the progress of resending a partition's dead-lettered records.
type Retry struct {
	Partition string `json:"partition"`
	Records   int64  `json:"records"` // still to be sent
	State     string `json:"state"`   // as in status.PartitionDrain
	Error     string `json:"error,omitempty"`
}

const (
	// maxRejections is the number of reasons that are counted separately.
	maxRejections = 8
	// otherReasons is the Reason of the entry that sums up all remaining reasons.
	otherReasons = "OTHERS"
)

// AddRejection adds r to the entry with the same reason. all is sorted by Last, and so is the result.
func AddRejection(all []Rejection, r Rejection) []Rejection {
	if i := slices.IndexFunc(all, func(o Rejection) bool { return o.Reason == r.Reason }); i >= 0 {
		if o := all[i]; o.Last.After(r.Last) {
			r.Detail = o.Detail
			r.Last = o.Last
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
	rest.Reason = otherReasons
	rest.Records += all[0].Records
	return AddRejection(all[2:], rest)
}

// String describes the number of records per stream, the reasons, the newest record's key, and any retries in
// progress.
func (d *DLQ) String() string {
	var streams, reasons, retries []string
	for _, name := range slices.Sorted(maps.Keys(d.Streams)) {
		streams = append(streams, human.Plural(d.Streams[name], "record")+" of "+name)
	}
	for _, r := range slices.Backward(d.Reasons) {
		reasons = append(reasons, fmt.Sprintf("%s for %s", human.Count(r.Records), r.Reason))
	}
	if d.Unreplicated > 0 {
		streams = append(streams, human.Plural(d.Unreplicated, "record")+" that this gateway has yet to replicate")
	}
	text := human.Names(streams)
	if len(reasons) > 1 {
		text += ", " + strings.Join(reasons, ", ")
	}
	switch {
	case d.Key != "":
		text += fmt.Sprintf("; the latest, of %q, was rejected with: %s", d.Key, cmp.Or(d.Reason, "unknown"))
	case d.Reason != "":
		text += "; the latest was rejected with: " + d.Reason
	}
	for _, r := range d.Retries {
		one := fmt.Sprintf("%s of %s", human.Plural(r.Records, "record"), r.Partition)
		if r.Error != "" {
			one += " (" + r.State + ": " + r.Error + ")"
		}
		retries = append(retries, one)
	}
	if len(retries) > 0 {
		text += "; resending: " + human.Names(retries)
	}
	return text
}
