package batch

import (
	"bytes"
	"strconv"
)

// Gateways boot without a valid clock. Until the clock is set, each record gets a header with the name of the
// current boot and the time since boot, and its batch is flagged (see Header.ClockUnset). Once the wall-clock
// time of that boot is known, the batch's timestamps are corrected.
//
// The producer fields of the batch header identify the clock (see ClockID), so not every batch has to be
// decompressed to correct its timestamps.

// HeaderClock is the key of the header on records that were received before the clock was set. Its value is
// "unset <boot> <ms since that boot>".
const HeaderClock = "cistern.clock"

// ClockID identifies a clock that was not set, namely the wall clock of one process up to the point where it
// is changed. The timestamps of all batches with the same ClockID are off by the same amount.
type ClockID struct {
	Producer int64 // the batch's producer ID; negative on a standalone gateway
	Number   int16 // the clock's number, starting at 1; stored in the header as the producer epoch
}

// ClockID returns the clock of a batch that has ClockUnset. ok is false if the producer fields do not
// identify one.
func (h *Header) ClockID() (id ClockID, ok bool) {
	return ClockID{h.Producer.ID, h.Producer.Epoch}, h.ClockUnset() && h.Producer.Epoch > 0
}

const (
	clockUnsetPrefix = "unset "
	maxBootName      = 64 // maximum length of a boot name in bytes
)

// AppendClockMark appends a HeaderClock value to dst. boot identifies the host's current boot and must not
// contain spaces. monotonic is the time since boot in milliseconds.
func AppendClockMark(dst []byte, boot string, monotonic int64) []byte {
	dst = append(dst, clockUnsetPrefix...)
	dst = append(dst, boot...)
	dst = append(dst, ' ')
	return strconv.AppendInt(dst, monotonic, 10)
}

// ParseClockMark is the inverse of AppendClockMark. The returned boot aliases value.
func ParseClockMark(value []byte) (boot []byte, monotonic int64, ok bool) {
	rest, ok := bytes.CutPrefix(value, []byte(clockUnsetPrefix))
	if !ok {
		return nil, 0, false
	}
	boot, number, ok := bytes.Cut(rest, []byte{' '})
	if !ok || len(boot) == 0 || len(boot) > maxBootName {
		return nil, 0, false
	}
	// Avoid strconv, which would copy the number for every record until the clock is set.
	monotonic, ok = parseDecimal(number)
	return boot, monotonic, ok
}

// maxMonotonic exceeds the uptime of any host, yet is small enough that adding a wall-clock time cannot
// overflow.
const maxMonotonic = 1 << 50

func parseDecimal(digits []byte) (v int64, ok bool) {
	if len(digits) == 0 {
		return 0, false
	}
	for _, c := range digits {
		if c < '0' || c > '9' || v > maxMonotonic {
			return 0, false
		}
		v = 10*v + int64(c-'0')
	}
	return v, v <= maxMonotonic
}

// ClockMark returns the value of r's HeaderClock if that is the last header, which is where gateways put it.
// Otherwise it returns nil.
func (r *Record) ClockMark() []byte {
	if n := len(r.Headers); n > 0 && r.Headers[n-1].Key == HeaderClock {
		return r.Headers[n-1].Value
	}
	return nil
}
