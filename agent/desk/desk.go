// Package desk is the sender's end of package downlink: it gives one order to the centre, and reads its receipts there. Begin with
// [Centre]. Each kind of centre has a file.
//
// # Decisions and their price
//
//   - All orders for a site go to one partition, since the site keeps the order only within a partition. Orders may overtake each
//     other once, when the topic gets more partitions.
//   - The desk creates no topic. A site creates its own, so a missing one usually means a misspelt site.
//   - Receipts are found by reading those of all sites, from the moment before the order is sent. That needs no consumer group.
//   - An MQTT broker has to support MQTT 5, since an order has its id in a user property.
//   - At an MQTT broker the expiry counts by the desk's clock. The broker would delete an expired message without a receipt.
package desk

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"time"

	"cistern/agent/config"
	"cistern/bridge/downlink"
	"cistern/bridge/mqtt/message"
	"cistern/segstore/batch"
)

// Centre is the centre of one site. It is for one goroutine.
type Centre interface {
	// Watch makes Receipt return the receipts of an order. Call it before Send.
	Watch(ctx context.Context, id string) error
	// Send returns when the centre has stored the order. After an error it has not, unless the error is ErrUnclear.
	Send(ctx context.Context, o *Order) error
	// Receipt waits for the next receipt of the watched order, also through faults that may pass. Receipts may repeat, and
	// come in any order. If ctx ends during a fault, the error is that fault.
	Receipt(ctx context.Context) (downlink.Receipt, error)
	Close()
}

// ErrUnclear means that the centre may have stored an order, or not.
var ErrUnclear = errors.New("the centre may have the order, but has not confirmed it")

// Open returns the centre of c.Uplink, for the site c.Gateway.Site. It does not connect yet.
func Open(c *config.Config) (Centre, error) {
	if c.Uplink.Centre() == config.CentreMQTT {
		return openMQTT(c)
	}
	return openKafka(c)
}

// Order is an MQTT message for a site.
type Order struct {
	ID      string // for its receipts; see NewID
	Topic   string
	Payload []byte
	QoS     int
	Retain  bool
	Expiry  time.Duration // whole seconds; 0: never
	Device  string        // the client id whose receipt counts; "": any
}

// NewID returns an id that no other order has.
func NewID() string { return strings.ToLower(rand.Text()[:16]) }

// record returns the order as downlink.Order describes it.
func (o *Order) record(site string) *batch.Record {
	r := &batch.Record{Timestamp: time.Now().UnixMilli(), Key: []byte(o.Topic), Value: o.Payload}
	add := func(isSet bool, name, value string) {
		if isSet {
			r.Headers = append(r.Headers, batch.RecordHeader{Key: name, Value: []byte(value)})
		}
	}
	add(true, message.HeaderReceipt, o.ID)
	add(true, message.HeaderSite, site) // sites may share a topic
	add(o.QoS != 1, message.HeaderQoS, strconv.Itoa(o.QoS))
	add(o.Retain, message.HeaderRetain, "1")
	add(o.Expiry > 0, message.HeaderExpiry, strconv.FormatInt(int64(o.Expiry/time.Second), 10))
	add(o.Device != "", message.HeaderDevice, o.Device)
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
