package segstore

import (
	"errors"
	"fmt"
)

// Errors of opening a store.
var (
	// ErrInUse means that another process has the store open.
	ErrInUse = errors.New("the store is in use by another process")
	// ErrForeign means that a file belongs to another store.
	ErrForeign = errors.New("this segment belongs to another store")
	// ErrFormat means that a version before 0.9.0, or a newer one, has written the store. Open changes nothing in it.
	ErrFormat = errors.New("this version can't read its format: let the version that wrote the folder drain or export the records, then begin with an empty folder")
)

// Errors of appending. Nothing was confirmed.
var (
	// ErrFull means that flash is full, and that no record there may be dropped.
	ErrFull = errors.New("flash is full: nothing there may be dropped yet")
	// ErrLatched means that a write or sync failed, and that nothing can be
	// confirmed until the log's end was read back from the device.
	ErrLatched = errors.New("the journal is latched after a failed write")
	// ErrClosed means that the store is closing.
	ErrClosed = errors.New("the store is closed")
	// ErrTooLarge means that a batch fits no segment.
	ErrTooLarge = errors.New("the batch is larger than a segment can hold")
	// ErrWrongOffset means that a batch to be kept verbatim does not begin at
	// the log's end.
	ErrWrongOffset = errors.New("the batch does not begin at the log's end")
	// ErrWrongEpoch means that a batch has an unexpected leader epoch, or one
	// older than the log's last.
	ErrWrongEpoch = errors.New("wrong leader epoch")
	// ErrEpochSpent means that a commit of this leader epoch failed, and that
	// followers may have fetched it. The gateway can lead the partition again
	// only in a newer epoch.
	ErrEpochSpent = errors.New("followers may have a failed commit of this leader epoch: a newer epoch is needed")
)

// Errors of patching. Nothing was kept.
var (
	// ErrForeignBatch means that a batch is not one that this log lost: its
	// checksum is wrong, or the log does not have its offsets in its leader epoch.
	ErrForeignBatch = errors.New("the batch is not one that this log lost")
	// ErrPatchesFull means that the store is full, and that patches already exceed MaxBytes as far as they may.
	ErrPatchesFull = errors.New("the disk is full, and has lost more than can be patched: replace it")
)

// ErrOffsetOutOfRange means that the log has no record at an offset, or no longer.
var ErrOffsetOutOfRange = errors.New("offset out of range")

// ErrUnknownStream means that no such stream or partition exists.
var ErrUnknownStream = errors.New("unknown stream or partition")

// CorruptError means that acknowledged records are lost on this disk. An I/O error does not prove that: see UnreadableError.
type CorruptError struct {
	Stream      string
	Partition   int32
	FirstOffset int64 // of the missing records
	LastOffset  int64
	File        string // where they should be, in the directory of the segments; "" if no file has them
	Position    int64
	Cause       error
}

func (e *CorruptError) Error() string {
	place := ""
	if e.File != "" {
		place = fmt.Sprintf(" (%s at %d)", e.File, e.Position)
	}
	return fmt.Sprintf("%s/%d: records %d to %d can't be read%s: %v", e.Stream, e.Partition, e.FirstOffset, e.LastOffset, place, e.Cause)
}

func (e *CorruptError) Unwrap() error { return e.Cause }
