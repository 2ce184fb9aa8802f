package table

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"sync"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// Limits of a table.
const (
	BytesMax      = 4 << 20  // of all live keys and values, each with entryBytes
	ValueBytesMax = 64 << 10 // of one key and its value, by default
	entryBytes    = 64       // memory for a key and its value, besides their bytes
)

// Errors of Put.
var (
	ErrFull     = errors.New("the table is full")
	ErrTooLarge = errors.New("the value is too large for a table")
)

// Stream returns the configuration of a table's stream.
func Stream(name string) metadata.StreamConfig {
	c := metadata.DefaultStreamConfig(metadata.TablePrefix + name)
	c.CommitWindow = 0
	c.RetentionTime = time.Millisecond // replaced values may be deleted at once
	return c
}

// unconfirmedError is the error of a change that was not confirmed when its context ended.
type unconfirmedError struct{ cause error }

func (unconfirmedError) Error() string {
	return "the change is not confirmed yet, and may still be made"
}
func (e unconfirmedError) Unwrap() error { return e.cause }

// Records appends records to partitions. ingest.Accumulator implements it.
type Records interface {
	Append(ctx context.Context, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error
}

// Config of a Table.
type Config struct {
	Name     string // of the table, without prefix
	Store    *segstore.Store
	Records  Records
	Replicas *replica.Manager // nil for a table that only this gateway has
	BytesMax int              // 0 for the constant BytesMax
	Logger   *slog.Logger

	ValueBytesMax int // 0 for the constant ValueBytesMax

	// Make creates the table's stream before the first value is stored. If the stream exists, it does
	// nothing. Nil if the stream is created elsewhere.
	Make func(ctx context.Context, c metadata.StreamConfig) error

	// Choose decides whether a new value replaces the old value of its key. For a new key, old is empty. If the key is
	// to be deleted, new is empty, and Replace deletes it. The result must be the same on all gateways. An equal value
	// has to replace the old one, since live values are appended again to free segments. Without Choose, each new value
	// replaces the old one.
	Choose func(key string, old, new []byte) Choice
}

// Choice is the effect of a new value.
type Choice int

// The choices.
const (
	Replace Choice = iota
	Keep           // the old value stays
	Remove         // the key is deleted
)

// Table has the values of a table in this gateway's memory. Its stream may be created later.
type Table struct {
	c  Config
	id metadata.PartitionID

	mu       sync.Mutex
	values   *values
	changed  chan struct{} // closed when the next records are read
	reserved int           // bytes of values that are not confirmed yet
	watchers map[*watcher]struct{}

	unread unread // see Newest

	creating chan struct{} // a lock: has a value while a Put creates the stream
	created  chan struct{} // wakes Run when the stream was created

	storeBytes int64 // the store's limit

	// The offset and time of this gateway's last request to rewrite values. Only Run uses them.
	lastRequest   int64
	lastRequestAt time.Time
}

// New returns a table with the values that this gateway has on flash.
func New(c Config) *Table {
	c.BytesMax = cmp.Or(c.BytesMax, BytesMax)
	c.ValueBytesMax = cmp.Or(c.ValueBytesMax, ValueBytesMax)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	t := &Table{c: c, id: metadata.PartitionID{Stream: metadata.TablePrefix + c.Name}, values: &values{}, changed: make(chan struct{}),
		watchers: map[*watcher]struct{}{}, creating: make(chan struct{}, 1), created: make(chan struct{}, 1), storeBytes: c.Store.Stats().MaxBytes}
	if t.follow() {
		t.reportNeeded()
	}
	return t
}

// Name returns Config.Name.
func (t *Table) Name() string { return t.c.Name }

// Exists reports whether the table has a stream. It is created for the first value.
func (t *Table) Exists() bool {
	return t.c.Store.Log(t.id) != nil || t.c.Replicas != nil && t.c.Replicas.Image().Partition(t.id) != nil
}

// Leads reports whether this gateway leads the table's partition. It is for work that one gateway does for the site. For
// a moment after a change of the leader, two gateways may lead.
func (t *Table) Leads() bool { return t.role() == replica.RoleLeader }

// Usage returns the bytes that are in use, and their limit.
func (t *Table) Usage() (used, max int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.values.bytes + t.reserved, t.c.BytesMax
}

// SizeOf returns the bytes that a key and its value use. A key without a value uses none.
func SizeOf(key string, value []byte) int {
	if len(value) == 0 {
		return 0
	}
	return entryBytes + len(key) + len(value)
}

// Get returns the value of a key. Do not change it.
func (t *Table) Get(key string) (value []byte, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e, ok := t.values.byKey[key]
	return e.value, ok
}

// Range returns the keys that begin with prefix, sorted, and their values.
func (t *Table) Range(prefix string) iter.Seq2[string, []byte] {
	t.mu.Lock()
	defer t.mu.Unlock()
	keys := t.values.withPrefix(prefix)
	found := make([][]byte, len(keys))
	for i, k := range keys {
		found[i] = t.values.byKey[k].value
	}
	return func(yield func(string, []byte) bool) {
		for i, k := range keys {
			if !yield(k, found[i]) {
				return
			}
		}
	}
}

// Put sets the value of a key, and returns when that is confirmed. An empty value deletes the key. After
// an error of the context the value may still be set.
func (t *Table) Put(ctx context.Context, key string, value []byte) error {
	if err := t.checkSize(key, value); err != nil {
		return err
	}
	if err := t.makeReady(ctx); err != nil {
		return err
	}
	more, err := t.reserve(key, value)
	if err != nil {
		return err
	}
	defer t.release(more)
	return t.append(ctx, &batch.Record{Key: []byte(key), Value: value})
}

// makeReady waits until the table can take values.
func (t *Table) makeReady(ctx context.Context) error {
	if err := t.Create(ctx); err != nil {
		return err
	}
	return t.awaitRoom(ctx)
}

// Create creates the table's stream, unless this gateway has a replica. One call at a time does it.
func (t *Table) Create(ctx context.Context) error {
	// On a site of one the log exists before Make has ended, and takes no records yet.
	if t.c.Make == nil || t.c.Store.Log(t.id) != nil && len(t.creating) == 0 {
		return nil
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case t.creating <- struct{}{}:
		defer func() { <-t.creating }()
	}
	if t.c.Store.Log(t.id) != nil {
		return nil
	}
	if err := t.c.Make(ctx, Stream(t.c.Name)); err != nil {
		return fmt.Errorf("table %s can't be created: %w", t.c.Name, err)
	}
	retry.Wake(t.created)
	return nil
}

func (t *Table) checkSize(key string, value []byte) error {
	if n := len(key) + len(value); n > t.c.ValueBytesMax {
		return fmt.Errorf("%w: key and value have %d bytes, at most %d are allowed", ErrTooLarge, n, t.c.ValueBytesMax)
	}
	return nil
}

// Delete removes a key, and returns when that is confirmed.
func (t *Table) Delete(ctx context.Context, key string) error {
	if err := t.makeReady(ctx); err != nil {
		return err
	}
	return t.append(ctx, &batch.Record{Key: []byte(key)})
}

// reserve reserves the bytes by which a value is larger than the present one of its key.
func (t *Table) reserve(key string, value []byte) (more int, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	more = entry{value: value}.size(key)
	if e, ok := t.values.byKey[key]; ok {
		more = max(0, more-e.size(key))
	}
	if more > 0 && t.values.bytes+t.reserved+more > t.c.BytesMax {
		return 0, fmt.Errorf("%w: %s has %d keys, and %d bytes are the limit", ErrFull, t.c.Name, len(t.values.byKey), t.c.BytesMax)
	}
	t.reserved += more
	return more, nil
}

func (t *Table) release(size int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reserved -= size
}

// visibleTimeout is how long Put waits for Get to return a confirmed value. A gateway that has just joined
// the site may have no replica yet.
const visibleTimeout = time.Second

// append appends a record, and returns when it is confirmed.
func (t *Table) append(ctx context.Context, r *batch.Record) error {
	done := make(completion, 1)
	if err := t.send(ctx, r, done, 0); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return unconfirmedError{ctx.Err()}
	case a := <-done:
		if a.err == nil {
			t.awaitVisible(ctx, a.offset)
		}
		return a.err
	}
}

func (t *Table) send(ctx context.Context, r *batch.Record, done completion, seq uint64) error {
	r.Timestamp = time.Now().UnixMilli()
	return t.c.Records.Append(ctx, t.id, r, done, seq)
}

// awaitVisible waits until this gateway has read the record at an offset, for visibleTimeout at most.
func (t *Table) awaitVisible(ctx context.Context, offset int64) {
	ctx, cancel := context.WithTimeout(ctx, visibleTimeout)
	defer cancel()
	_ = t.await(ctx, func(v *values) bool { return v.next > offset })
}

// awaitRoom waits until the leader has rewritten all values that were requested.
func (t *Table) awaitRoom(ctx context.Context) error {
	if err := t.await(ctx, func(v *values) bool { return v.oldest >= v.requested }); err != nil {
		return fmt.Errorf("the table is being compacted: %w", err)
	}
	return nil
}

// await waits until ok returns true.
func (t *Table) await(ctx context.Context, ok func(*values) bool) error {
	for {
		t.mu.Lock()
		isDone, changed := ok(t.values), t.changed
		t.mu.Unlock()
		if isDone {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}

// completion gets the answers to records.
type completion chan answer

type answer struct {
	seq    uint64
	offset int64 // -1 if not known
	err    error
}

// Complete implements ingest.Completion.
func (c completion) Complete(seq uint64, offset int64, err error) bool {
	c <- answer{seq, offset, err}
	return false
}

// Flush implements ingest.Completion.
func (c completion) Flush() {}
