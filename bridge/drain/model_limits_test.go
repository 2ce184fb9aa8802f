package drain

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"cistern/bridge/mqtt/message"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// brokerLimits are the limits of the simulated broker for batches.
type brokerLimits struct {
	bytes            int           // size limit of a batch; 0: none
	age              time.Duration // age limit of a record; 0: none
	reported         bool          // the traits have both limits
	uncompressedOnly bool          // compressed batches are refused
	codecRefused     bool          // a compressed batch was refused, so the traits have the codecs
	reportsOffset    bool          // a refusal has the offset of the record
	stored           map[recordID]int64
}

func newBrokerLimits(rng *rand.Rand) brokerLimits {
	t := brokerLimits{reported: rng.IntN(2) == 0, uncompressedOnly: rng.IntN(3) == 0, reportsOffset: rng.IntN(2) == 0, stored: map[recordID]int64{}}
	if rng.IntN(3) == 0 {
		t.bytes = 200 + rng.IntN(300)
	}
	if rng.IntN(3) == 0 {
		t.age = []time.Duration{10 * time.Second, time.Hour, 25 * time.Hour}[rng.IntN(3)]
	}
	return t
}

func (t *brokerLimits) traits() (traits Traits) {
	if t.reported {
		traits.BytesMax, traits.Times.AgeMax = t.bytes, t.age
	}
	if t.codecRefused {
		traits.Codecs = []metadata.Codec{metadata.CodecNone}
	}
	return traits
}

// prepareRecords stores the times of the next records, and selects some that the broker will refuse.
func (w *simulation) prepareRecords(records int, at int64) {
	w.broker.mu.Lock()
	defer w.broker.mu.Unlock()
	for i := range records {
		r := recordID{w.log.history, w.log.end + int64(i)}
		w.broker.brokerLimits.stored[r] = at
		if w.plan.poison && w.rng.IntN(20) == 0 {
			w.broker.poison[r] = []string{messageTooLarge, "INVALID_RECORD", recordListTooLarge}[w.rng.IntN(3)]
			w.missing[r] = true
		}
	}
}

// check returns the records of a batch, or the error with which it is refused. The caller holds c.mu.
func (c *broker) check(b []byte, h *batch.Header) (all []recordID, err error) {
	refuse := func(reason string) error {
		return &Error{Kind: Refused, Reason: reason, Own: true, Err: errors.New(reason)}
	}
	switch t := &c.brokerLimits; {
	case t.uncompressedOnly && h.Codec() != metadata.CodecNone:
		t.codecRefused = true
		return nil, &Error{Kind: Recode, Err: errors.New("unknown codec")}
	case t.bytes > 0 && len(b) > t.bytes:
		return nil, refuse(messageTooLarge)
	}
	for r, err := range batch.Records(b, 1<<20) {
		if err != nil {
			c.violations = append(c.violations, fmt.Sprintf("the batch at offset %d can't be decoded: %v", h.BaseOffset, err))
			break
		}
		i := parseRecordID(r.Value)
		if c.brokerLimits.age > 0 && time.Since(time.UnixMilli(r.Timestamp)) > c.brokerLimits.age {
			return nil, refuse(invalidTimestamp)
		}
		if reason := c.poison[i]; reason != "" {
			e := refuse(reason).(*Error)
			if c.brokerLimits.reportsOffset {
				e.Records = Range{h.BaseOffset + int64(len(all)), h.BaseOffset + int64(len(all)) + 1}
			}
			return nil, e
		}
		own := strconv.FormatInt(r.Timestamp, 10)
		for _, header := range r.Headers {
			if header.Key == message.HeaderTime {
				own = string(header.Value)
			}
		}
		if at, found := c.brokerLimits.stored[i]; found && own != strconv.FormatInt(at, 10) {
			c.violations = append(c.violations, fmt.Sprintf("record %+v arrived with time %s, want %d", i, own, at))
		}
		all = append(all, i)
	}
	return all, nil
}
