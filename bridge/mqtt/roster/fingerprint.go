package roster

import (
	"strconv"
	"sync/atomic"
	"time"

	"cistern/bridge/status"
)

// fingerprint is the time and the checksum of a status.Fingerprint in one word, so that it can be set
// without the lock. It is 0 until then. The time is in Unix milliseconds, which fit until the year 2109.
type fingerprint struct{ word atomic.Uint64 }

// SetFingerprint notes that a message becomes a record with the timestamp at. It follows Roster.Publish, on the same
// goroutine, unless the message is rejected or a retransmission.
func (e *Entry) SetFingerprint(topic, payload []byte, at time.Time) {
	if i := e.ownIndex(topic); i >= 0 {
		e.Fingerprints[i].word.Store(uint64(at.UnixMilli())<<status.ChecksumBits | uint64(status.Checksum(payload)))
	}
}

// MarshalJSON implements json.Marshaler.
func (f *fingerprint) MarshalJSON() ([]byte, error) {
	return strconv.AppendUint(nil, f.word.Load(), 10), nil
}

// UnmarshalJSON implements json.Unmarshaler.
func (f *fingerprint) UnmarshalJSON(text []byte) error {
	word, err := strconv.ParseUint(string(text), 10, 64)
	f.word.Store(word)
	return err
}

// fingerprints returns status.Device.Fingerprints.
func (a *Activity) fingerprints() (all []status.Fingerprint) {
	for i, f := range a.Fingerprints[:min(len(a.Fingerprints), len(a.Topics))] {
		if f == nil {
			continue
		}
		if word := f.word.Load(); word != 0 {
			at := time.UnixMilli(int64(word >> status.ChecksumBits)).UTC()
			all = append(all, status.Fingerprint{Topic: a.Topics[i], Time: at, Checksum: uint32(word & (1<<status.ChecksumBits - 1))})
		}
	}
	return all
}
