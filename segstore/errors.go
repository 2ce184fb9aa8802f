package segstore

import (
	"errors"
	"fmt"
)

// Errors returned when opening a store.
var (
	// ErrInUse means that another process has the store open.
	ErrInUse = errors.New("the store is in use by another process")
	// ErrWrongStore means that a file belongs to another store.
	ErrWrongStore = errors.New("this segment belongs to another store")
	// ErrFormat means that the store was written in another format. Open leaves such a store unmodified.
	ErrFormat = errors.New("this version can't read its format: drain the records with the version that wrote the directory, then start with an empty directory")
)

// Errors returned when appending. The batch was not acknowledged.
var (
	// ErrFull means that the disk is full and none of the records on it may be dropped.
	ErrFull = errors.New("the disk is full and no records can be dropped yet")
	// ErrFailed means that a write or sync has failed. Nothing can be acknowledged until the tail of the
	// journal has been read back from the device.
	ErrFailed = errors.New("the journal has failed after a write error")
	// ErrClosed means that the store is closing.
	ErrClosed = errors.New("the store is closed")
	// ErrTooLarge means that a batch does not fit in a segment.
	ErrTooLarge = errors.New("the batch is larger than a segment can hold")
	// ErrWrongOffset means that a verbatim batch does not start at the log's end offset.
	ErrWrongOffset = errors.New("the batch does not begin at the log's end")
	// ErrWrongEpoch means that a batch has an unexpected leader epoch, or one that is older than the log's
	// last epoch.
	ErrWrongEpoch = errors.New("wrong leader epoch")
	// ErrEpochSpent means that a commit in this leader epoch failed after followers may already have fetched
	// it. The gateway needs a newer epoch before it can lead the partition again.
	ErrEpochSpent = errors.New("followers may have fetched a failed commit in this leader epoch: a newer epoch is needed")
)

// Errors returned when patching. Nothing was stored.
var (
	// ErrBatchMismatch means that a batch is not one that this log lost: either its checksum is wrong, or the
	// log does not contain its offsets in its leader epoch.
	ErrBatchMismatch = errors.New("the batch is not one that this log lost")
	// ErrPatchesFull means that the store is full and patches already exceed MaxBytes by as much as is
	// allowed.
	ErrPatchesFull = errors.New("the disk is full and has lost more data than can be patched: replace it")
)

// ErrOffsetOutOfRange means that the log does not, or no longer, contain an offset.
var ErrOffsetOutOfRange = errors.New("offset out of range")

// ErrUnknownStream means that no such stream or partition exists.
var ErrUnknownStream = errors.New("unknown stream or partition")

// CorruptError means that acknowledged records have been lost on this disk. An I/O error is not proof of that
// and is reported as an [UnreadableError] instead.
type CorruptError struct {
	Stream      string
	Partition   int32
	FirstOffset int64 // first missing offset
	LastOffset  int64
	File        string // name of the file in the segment directory that should hold them; "" if there is none
	Position    int64
	Cause       error
}

func (e *CorruptError) Error() string {
	location := ""
	if e.File != "" {
		location = fmt.Sprintf(" (%s at %d)", e.File, e.Position)
	}
	return fmt.Sprintf("%s/%d: records %d to %d can't be read%s: %v", e.Stream, e.Partition, e.FirstOffset, e.LastOffset, location, e.Cause)
}

func (e *CorruptError) Unwrap() error { return e.Cause }
