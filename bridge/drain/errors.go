package drain

import "errors"

// ErrorKind is a kind of failure. It determines how the drain continues.
type ErrorKind uint8

const (
	Retry     ErrorKind = iota // the batch may be taken later
	Misplaced                  // the centre expects another sequence number
	Forgotten                  // the centre does not know the producer any more
	Refused                    // the centre will never take this batch
	Corrupt                    // the centre reports that the bytes are damaged
	Denied                     // an operator has to change something
	Recode                     // the centre does not read the batch's codec: Sender.Traits has other codecs now
)

var errorKindNames = [...]string{"retry", "misplaced", "forgotten", "refused", "corrupt", "denied", "recode"}

// String returns the name of the kind.
func (k ErrorKind) String() string {
	if int(k) < len(errorKindNames) {
		return errorKindNames[k]
	}
	return "unknown"
}

// Error is a failure with its kind.
type Error struct {
	Kind   ErrorKind
	Reason string // short and stable, such as the name of Kafka's error
	// Records are the offsets of the refused records, if the centre reports them; zero: the whole batch.
	Records Range
	// TimeLimits are upstream's limits, if it has rejected timestamps and reports them; otherwise nil.
	TimeLimits *TimeLimits
	// Own: the reason is a record's own size, topic or content. Other records may be fine. See RefusedRunMax.
	Own bool
	Err error
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// PartialError is the failure of a batch whose first records upstream has acknowledged. Only a sender with
// Traits.Unbatched returns it, and Err is of kind Retry.
type PartialError struct {
	Next int64 // offset of the first record that was not acknowledged; it is in the batch
	Err  error
}

func (e *PartialError) Error() string { return e.Err.Error() }
func (e *PartialError) Unwrap() error { return e.Err }

// KindOf returns the kind of err, or Retry if it has none.
func KindOf(err error) ErrorKind {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Kind
	}
	return Retry
}

func reasonOf(err error) string {
	if e, ok := errors.AsType[*Error](err); ok && e.Reason != "" {
		return e.Reason
	}
	return KindOf(err).String()
}
