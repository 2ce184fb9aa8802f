// Package sender is the sender's end of package downlink: it produces one command to Kafka, and reads its delivery receipts there.
// Begin with [Sender].
//
// # Decisions and their costs
//
//   - All commands for a site go to one partition, since the site keeps the order only within a partition. Commands may overtake
//     each other once, when the topic gets more partitions.
//   - The sender creates no topic. A site creates its own, so a missing one usually means a misspelled site.
//   - Receipts are found by reading the site's topic of receipts, from the moment before the command is sent. That needs no
//     consumer group.
package sender

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"time"

	"cistern/bridge/downlink"
	"cistern/bridge/record"
	"cistern/segstore/batch"
)

// ErrUnclear means that Kafka may have stored a command, or not.
var ErrUnclear = errors.New("the command may be in Kafka, which has not acknowledged it")

// Errors of Open.
var (
	ErrNoSite   = errors.New("the site has no name")
	ErrNotKafka = errors.New("commands need Kafka as the upstream, and this configuration has [uplink.mqtt]")
)

// Command is an MQTT message for a device of a site.
type Command struct {
	ID      string // for its receipts; see NewID
	Topic   string
	Payload []byte
	QoS     int
	Retain  bool
	Expiry  time.Duration // whole seconds; 0 for downlink.DefaultExpiry, or for none if it is retained
	Device  string        // the client id of its addressee; "" for a client that is subscribed to exactly its topic
}

// NewID returns an id that no other command has.
func NewID() string { return strings.ToLower(rand.Text()[:16]) }

// record returns the command as downlink.Command describes it.
func (o *Command) record(site string) *batch.Record {
	r := &batch.Record{Timestamp: time.Now().UnixMilli(), Key: []byte(o.Topic), Value: o.Payload}
	add := func(set bool, name, value string) {
		if set {
			r.Headers = append(r.Headers, batch.RecordHeader{Key: name, Value: []byte(value)})
		}
	}
	add(true, record.HeaderReceipt, o.ID)
	add(true, record.HeaderSite, site) // sites may share a topic
	add(o.QoS != 1, record.HeaderQoS, strconv.Itoa(o.QoS))
	add(o.Retain, record.HeaderRetain, "1")
	add(o.Expiry > 0, record.HeaderExpiry, strconv.FormatInt(int64(o.Expiry/time.Second), 10))
	add(o.Device != "", record.HeaderDevice, o.Device)
	return r
}

// parseReceipt reads a receipt, which may be in the envelope of [uplink]. ok is false for other values.
func parseReceipt(value []byte) (r downlink.Receipt, ok bool) {
	var envelope struct{ Value json.RawMessage }
	if json.Unmarshal(value, &envelope) == nil && envelope.Value != nil {
		value = envelope.Value
	}
	err := json.Unmarshal(value, &r)
	return r, err == nil && r.State != ""
}
