package batch

import (
	"bytes"
	"strconv"
)

// Gateways boot without a clock. Until the clock is set, each record gets a header with the name of the
// boot and the time since then, and its batch is marked by a bit (see Header.ClockUnset). When the
// wall-clock time of that boot is known, the times of the batch are corrected.
//
// The producer fields of the batch header identify the clock (see ClockID). So not every batch has to
// be decompressed to correct its times.

// HeaderClock is the key of the header of records that were taken before the clock was set. Its value
// is "unset <boot> <ms since that boot>".
const HeaderClock = "cistern.clock"

// ClockID identifies a clock that was not set: the wall clock of one process, until it is
// changed. The times of all batches with the same ClockID are wrong by the same amount.
type ClockID struct {
	Producer int64 // producer id of the batch; negative on a site of one
	Number   int16 // number of the clock, from 1 on. The header has it as the producer epoch
}

// ClockID returns the clock of a batch with ClockUnset. ok is false if the producer fields name none.
func (h *Header) ClockID() (id ClockID, ok bool) {
	return ClockID{h.Producer.ID, h.Producer.Epoch}, h.ClockUnset() && h.Producer.Epoch > 0
}

const (
	clockUnsetWord = "unset "
	bootNameMax    = 64 // bytes of a boot's name
)

// AppendClockMark appends the value of HeaderClock. boot names the last boot of the computer, without
// spaces. monotonic is the time since then in ms.
func AppendClockMark(dst []byte, boot string, monotonic int64) []byte {
	dst = append(dst, clockUnsetWord...)
	dst = append(dst, boot...)
	dst = append(dst, ' ')
	return strconv.AppendInt(dst, monotonic, 10)
}

// ParseClockMark reverses AppendClockMark. boot shares value's memory.
func ParseClockMark(value []byte) (boot []byte, monotonic int64, ok bool) {
	rest, ok := bytes.CutPrefix(value, []byte(clockUnsetWord))
	if !ok {
		return nil, 0, false
	}
	boot, number, ok := bytes.Cut(rest, []byte{' '})
	if !ok || len(boot) == 0 || len(boot) > bootNameMax {
		return nil, 0, false
	}
	// strconv would copy the number, for every record until the clock is set.
	monotonic, ok = decimal(number)
	return boot, monotonic, ok
}

// monotonicMax is longer than any computer runs, and small enough that a wall clock time can be added.
const monotonicMax = 1 << 50

func decimal(digits []byte) (v int64, ok bool) {
	if len(digits) == 0 {
		return 0, false
	}
	for _, c := range digits {
		if c < '0' || c > '9' || v > monotonicMax {
			return 0, false
		}
		v = 10*v + int64(c-'0')
	}
	return v, v <= monotonicMax
}

// ClockMark returns the value of r's HeaderClock if it is the last header, where gateways put it; else
// nil.
func (r *Record) ClockMark() []byte {
	if n := len(r.Headers); n > 0 && r.Headers[n-1].Key == HeaderClock {
		return r.Headers[n-1].Value
	}
	return nil
}
