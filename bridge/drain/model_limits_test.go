package drain

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// brokerLimits holds the simulated broker's limits on batches.
type brokerLimits struct {
	bytes            int           // batch size limit; 0 means none
	age              time.Duration // record age limit; 0 means none
	reported         bool          // the traits include both limits
	uncompressedOnly bool          // compressed batches are rejected
	codecRejected    bool          // a compressed batch has been rejected, so the traits list the codecs
	reportsOffset    bool          // a rejection includes the record's offset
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

func (b *brokerLimits) traits() (traits Traits) {
	if b.reported {
		traits.MaxBytes, traits.Times.MaxAge = b.bytes, b.age
	}
	traits.Codecs = []metadata.Codec{metadata.CodecSnappy, metadata.CodecNone} // the pools of other codecs can't be shared between synctest bubbles
	if b.codecRejected {
		traits.Codecs = []metadata.Codec{metadata.CodecNone}
	}
	return traits
}

// prepareRecords stores the timestamps of the next records, and picks some for the broker to reject.
func (s *simulation) prepareRecords(records int, at int64) {
	s.broker.mu.Lock()
	defer s.broker.mu.Unlock()
	for i := range records {
		r := recordID{s.log.history, s.log.end + int64(i)}
		s.broker.brokerLimits.stored[r] = at
		if s.plan.poison && s.rng.IntN(20) == 0 {
			s.broker.poison[r] = []string{messageTooLarge, "INVALID_RECORD", recordListTooLarge}[s.rng.IntN(3)]
			s.missing[r] = true
		}
	}
}

// check returns the records in a batch, or the error with which the batch is rejected. The caller holds
// br.mu.
func (br *broker) check(b []byte, h *batch.Header) (all []recordID, err error) {
	reject := func(reason string) error {
		return &Error{Kind: Rejected, Reason: reason, RecordSpecific: true, Err: errors.New(reason)}
	}
	switch t := &br.brokerLimits; {
	case t.uncompressedOnly && h.Codec() != metadata.CodecNone:
		t.codecRejected = true
		return nil, &Error{Kind: Recode, Err: errors.New("unknown codec")}
	case t.bytes > 0 && len(b) > t.bytes:
		return nil, reject(messageTooLarge)
	}
	for r, err := range batch.Records(b, 1<<20) {
		if err != nil {
			br.violations = append(br.violations, fmt.Sprintf("the batch at offset %d can't be decoded: %v", h.BaseOffset, err))
			break
		}
		i := parseRecordID(r.Value)
		if br.brokerLimits.age > 0 && time.Since(time.UnixMilli(r.Timestamp)) > br.brokerLimits.age {
			return nil, reject(invalidTimestamp)
		}
		if reason := br.poison[i]; reason != "" {
			e := reject(reason).(*Error)
			if br.brokerLimits.reportsOffset {
				e.Records = Range{From: h.BaseOffset + int64(len(all)), To: h.BaseOffset + int64(len(all)) + 1}
			}
			return nil, e
		}
		if at, found := br.brokerLimits.stored[i]; found {
			if wrong := br.devices.checkTimes(&r, at); wrong != "" {
				br.violations = append(br.violations, fmt.Sprintf("record %+v arrived with %s", i, wrong))
			}
		}
		all = append(all, i)
	}
	return all, nil
}
