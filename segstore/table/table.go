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

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// Limits of a table.
const (
	MaxBytes      = 4 << 20  // total of all live keys and values, plus entryBytes for each
	MaxValueBytes = 64 << 10 // default limit for one key and its value
	entryBytes    = 64       // memory overhead per key and value
)

// Errors returned by Put.
var (
	ErrFull     = errors.New("the table is full")
	ErrTooLarge = errors.New("the value is too large for a table")
)

// Stream returns the configuration of a table's stream.
func Stream(name string) metadata.StreamConfig {
	c := metadata.DefaultStreamConfig(metadata.TablePrefix + name)
	c.CommitWindow = 0
	c.RetentionTime = time.Millisecond // superseded values may be deleted immediately
	return c
}

// unackedError is returned for a change whose context was canceled before it was acknowledged.
type unackedError struct{ cause error }

func (unackedError) Error() string {
	return "the change is not acknowledged yet, but may still be made"
}
func (e unackedError) Unwrap() error { return e.cause }

// Records appends records to partitions. It is implemented by [ingest.Accumulator].
type Records interface {
	Append(ctx context.Context, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error
}

// Config configures a Table.
type Config struct {
	Name     string // table name, without the stream prefix
	Store    *segstore.Store
	Records  Records
	Replicas *replica.Manager // nil for a table that is only read, and never run
	MaxBytes int              // 0 means the package constant MaxBytes
	Logger   *slog.Logger

	MaxValueBytes int // 0 means the package constant MaxValueBytes

	// Monotonic keeps the table from going back to older values after a crash, at the cost of a second commit
	// for each change. See Restarts in the package documentation.
	Monotonic bool

	// CreateStream creates the table's stream before the first value is stored, and does nothing if the stream
	// already exists. It may be nil if the stream is created elsewhere.
	CreateStream func(ctx context.Context, c metadata.StreamConfig) error

	// Choose decides whether a new value replaces the old value of its key. For a new key, old is empty. For
	// a deletion, new is empty, and Replace deletes the key. The result must be the same on all gateways. An
	// equal value must replace the old one, because live values are appended again to free segments. If
	// Choose is nil, every new value replaces the old one.
	Choose func(key string, old, new []byte) Choice

	// Latest returns either kept, or a later value of a few KiB at most that Choose has turned down but must see
	// again after a restart. Compaction then appends both. Latest may be nil.
	Latest func(key string, kept []byte) []byte
}

// Choice is the effect of a new value.
type Choice int

// Possible results of Config.Choose.
const (
	Replace Choice = iota
	Keep           // keep the old value
	Remove         // delete the key
)

// Table holds the values of a table in this gateway's memory. Its stream does not have to exist yet.
type Table struct {
	c  Config
	id metadata.PartitionID

	mu       sync.Mutex
	values   *values
	changed  chan struct{} // closed when more records have been read
	reserved int           // bytes of values that are not yet acknowledged
	watchers map[*watcher]struct{}

	unread unread // see Newest

	creating chan struct{} // semaphore, held while a Put creates the stream
	created  chan struct{} // wakes Run once the stream has been created

	storeBytes int64 // the store's size limit

	// loading is where follow continues after a failed read, or nil. Starting over might never end, because a gateway
	// whose disk is not writable holds only one repaired range at a time.
	loading *values

	// The offset and time of this gateway's last rewrite request. Only used by Run.
	lastRequest   int64
	lastRequestAt time.Time
}

// New returns a table loaded with the values that this gateway knows to be committed.
func New(c Config) *Table {
	c.MaxBytes = cmp.Or(c.MaxBytes, MaxBytes)
	c.MaxValueBytes = cmp.Or(c.MaxValueBytes, MaxValueBytes)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	t := &Table{c: c, id: metadata.PartitionID{Stream: metadata.TablePrefix + c.Name}, values: &values{}, changed: make(chan struct{}),
		watchers: map[*watcher]struct{}{}, creating: make(chan struct{}, 1), created: make(chan struct{}, 1), storeBytes: c.Store.Stats().MaxBytes}
	if c.Replicas != nil {
		c.Replicas.RestoreHighWatermark(t.id)
	}
	if t.follow() {
		t.releaseUnneeded()
	}
	return t
}

// Name returns Config.Name.
func (t *Table) Name() string { return t.c.Name }

// Exists reports whether the table's stream exists. The stream is created when the first value is stored.
func (t *Table) Exists() bool {
	return t.c.Store.Log(t.id) != nil || (t.c.Replicas != nil && t.c.Replicas.Image().Partition(t.id) != nil)
}

// Leads reports whether this gateway leads the table's partition. It is meant for work that one gateway does
// on behalf of the site. Briefly after a leader change, two gateways may both report that they lead.
func (t *Table) Leads() bool { return t.role() == replica.RoleLeader }

// Timeout returns a timeout for something that waits for a write. It is base, plus the time that a commit takes
// if the site has slow disks.
func (t *Table) Timeout(base time.Duration) time.Duration {
	switch {
	case t.c.Replicas == nil:
		return base
	case !t.Exists(): // the write first changes the metadata, and creates a log on each gateway
		return base + 3*t.c.Replicas.SlowCommit()
	}
	return base + t.c.Replicas.SlowCommit()
}

// Usage returns the number of bytes in use and the limit.
func (t *Table) Usage() (used, max int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.values.bytes + t.reserved, t.c.MaxBytes
}

// SizeOf returns how many bytes a key and its value count toward the limit. A key without a value counts as
// 0.
func SizeOf(key string, value []byte) int {
	if len(value) == 0 {
		return 0
	}
	return entryBytes + len(key) + len(value)
}

// Get returns the value of a key. The caller must not modify it.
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

// Put sets the value of a key and waits until the change is acknowledged. An empty value deletes the key.
//
// It returns [ErrTooLarge] if the key and value are too large and [ErrFull] if the table is full. Other
// errors come from [Table.Create], [ingest.Accumulator.Append] or the context. After a context error, the
// value may still be set.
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

// makeReady waits until the table can accept values.
func (t *Table) makeReady(ctx context.Context) error {
	if err := t.Create(ctx); err != nil {
		return err
	}
	return t.awaitRewrite(ctx)
}

// Create creates the table's stream unless this gateway already has a replica. Concurrent calls are
// serialized. It returns the error from Config.CreateStream or the context.
func (t *Table) Create(ctx context.Context) error {
	// On a standalone gateway, the log exists before Config.CreateStream returns, but does not accept records
	// yet.
	if t.c.CreateStream == nil || (t.c.Store.Log(t.id) != nil && len(t.creating) == 0) {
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
	if err := t.c.CreateStream(ctx, Stream(t.c.Name)); err != nil {
		return fmt.Errorf("table %s can't be created: %w", t.c.Name, err)
	}
	chans.Wake(t.created)
	return nil
}

func (t *Table) checkSize(key string, value []byte) error {
	if n := len(key) + len(value); n > t.c.MaxValueBytes {
		return fmt.Errorf("%w: key and value have %d bytes, at most %d are allowed", ErrTooLarge, n, t.c.MaxValueBytes)
	}
	return nil
}

// Delete removes a key and waits until the change is acknowledged. It returns the same errors as [Table.Put],
// except for ErrFull and ErrTooLarge.
func (t *Table) Delete(ctx context.Context, key string) error {
	if err := t.makeReady(ctx); err != nil {
		return err
	}
	return t.append(ctx, &batch.Record{Key: []byte(key)})
}

// reserve reserves the number of bytes by which a value exceeds the key's current value.
func (t *Table) reserve(key string, value []byte) (more int, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	more = entry{value: value}.size(key)
	if e, ok := t.values.byKey[key]; ok {
		more = max(0, more-e.size(key))
	}
	if more > 0 && t.values.bytes+t.reserved+more > t.c.MaxBytes {
		return 0, fmt.Errorf("%w: %s has %d keys and is limited to %d bytes", ErrFull, t.c.Name, len(t.values.byKey), t.c.MaxBytes)
	}
	t.reserved += more
	return more, nil
}

func (t *Table) release(size int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reserved -= size
}

// visibleTimeout is how long Put waits for an acknowledged value to become visible to Get. A gateway that has
// just joined the site may not have a replica yet.
const visibleTimeout = time.Second

// monotonicVisibleTimeout replaces visibleTimeout for a replica of a monotonic table, which syncs the disk before
// it shows a value. An SD card can take seconds for that.
const monotonicVisibleTimeout = 10 * time.Second

// append appends a record and waits until it is acknowledged.
func (t *Table) append(ctx context.Context, r *batch.Record) error {
	done := make(completion, 1)
	if err := t.send(ctx, r, done, 0); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return unackedError{ctx.Err()}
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

// awaitVisible waits a limited time for this gateway to read the record at offset.
func (t *Table) awaitVisible(ctx context.Context, offset int64) {
	timeout := visibleTimeout
	if t.c.Monotonic && t.c.Store.Log(t.id) != nil {
		timeout = monotonicVisibleTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, t.Timeout(timeout))
	defer cancel()
	_ = t.await(ctx, func(v *values) bool { return v.next > offset })
}

// awaitRewrite waits until the leader has rewritten all requested values.
func (t *Table) awaitRewrite(ctx context.Context) error {
	if err := t.await(ctx, func(v *values) bool { return v.oldest >= v.requested }); err != nil {
		return fmt.Errorf("the table is being compacted: %w", err)
	}
	return nil
}

// await waits until ok returns true.
func (t *Table) await(ctx context.Context, ok func(*values) bool) error {
	for {
		t.mu.Lock()
		done := ok(t.values)
		changed := t.changed
		t.mu.Unlock()
		if done {
			return nil
		}
		if err := chans.Await(ctx, changed); err != nil {
			return err
		}
	}
}

// completion receives the results of appended records.
type completion chan result

type result struct {
	seq    uint64
	offset int64 // -1 if unknown
	err    error
}

// Complete implements ingest.Completion.
func (c completion) Complete(seq uint64, offset int64, err error) bool {
	c <- result{seq, offset, err}
	return false
}

// Flush implements ingest.Completion.
func (c completion) Flush() {}
