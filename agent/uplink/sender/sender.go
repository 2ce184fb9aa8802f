// Package sender is the sending side of package downlink: it produces a command to Kafka and reads its
// delivery receipts from there. The entry point is [Sender].
//
// # Design trade-offs
//
//   - All commands for a site go to one partition, because the site preserves order only within a partition.
//     Commands may be reordered once when partitions are added to the topic.
//   - The sender never creates a topic. A site creates its own, so a missing topic usually means a misspelled
//     site name.
//   - Receipts are found by reading the site's receipts topic, starting just before the command is sent. This
//     needs no consumer group.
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

// ErrUnknownOutcome means that it is unknown whether Kafka has stored a command.
var ErrUnknownOutcome = errors.New("the command may be in Kafka, which has not acknowledged it")

// Errors returned by Check.
var (
	ErrNoSite   = errors.New("the site has no name")
	ErrNotKafka = errors.New("commands need Kafka as the upstream, and this configuration has [uplink.mqtt]")
)

// Command is an MQTT message for a device of a site.
type Command struct {
	ID      string // identifies its receipts; see NewID
	Topic   string
	Payload []byte
	QoS     int
	Retain  bool
	Expiry  time.Duration // whole seconds; 0 for downlink.DefaultExpiry, or for none if it is retained
	Device  string        // the recipient's client ID; "" for a client that is subscribed to exactly this topic
}

// NewID returns a unique command ID.
func NewID() string { return strings.ToLower(rand.Text()[:16]) }

// record encodes the command in the format that downlink.Command describes.
func (c *Command) record(site string) *batch.Record {
	r := &batch.Record{Timestamp: time.Now().UnixMilli(), Key: []byte(c.Topic), Value: c.Payload}
	add := func(set bool, name, value string) {
		if set {
			r.Headers = append(r.Headers, batch.RecordHeader{Key: name, Value: []byte(value)})
		}
	}
	add(true, record.HeaderReceipt, c.ID)
	add(true, record.HeaderSite, site) // sites may share a topic
	add(c.QoS != 1, record.HeaderQoS, strconv.Itoa(c.QoS))
	add(c.Retain, record.HeaderRetain, "1")
	add(c.Expiry > 0, record.HeaderExpiry, strconv.FormatInt(int64(c.Expiry/time.Second), 10))
	add(c.Device != "", record.HeaderDevice, c.Device)
	return r
}

// parseReceipt parses a delivery receipt, which may be wrapped in the [uplink] envelope. ok is false if value
// is not a receipt.
func parseReceipt(value []byte) (r downlink.Receipt, ok bool) {
	var envelope struct {
		Value json.RawMessage `json:"value"`
	}
	if json.Unmarshal(value, &envelope) == nil && envelope.Value != nil {
		value = envelope.Value
	}
	err := json.Unmarshal(value, &r)
	return r, err == nil && r.State != ""
}
