package quorum

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	bolt "go.etcd.io/bbolt"

	"cistern/gossip/base/boltfile"
	"cistern/gossip/base/flushtime"
	"cistern/gossip/base/retry"
)

// FileName is the name of the file in Config.Dir that holds all of the quorum's durable state.
const FileName = "raft.db"

var (
	bucketLog       = []byte("log")       // index → entry
	bucketStable    = []byte("stable")    // term and vote
	bucketSnapshots = []byte("snapshots") // term, index → snapshot
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// errDamaged means that the file's content is corrupt.
var errDamaged = boltfile.ErrDamaged

// store implements raft's log store, stable store and snapshot store in a single bbolt file. Terms and votes
// must be synced quickly, but may have to wait behind another write, the largest of which is a metadata
// snapshot. bbolt does not checksum data, so every value carries its own checksum.
type store struct {
	db          *boltfile.File
	flushes     flushtime.Meter
	beforeFlush func()                 // test hook called before each flush to simulate a slow disk; may be nil
	failure     atomic.Pointer[string] // the error from the last write, or nil
	voteTerm    atomic.Uint64          // the term of the vote that raft writes next; see SetUint64
	voting      atomic.Int32           // the number of terms and votes that are being written
	closing     chan struct{}
	once        sync.Once
}

// termRetryDelay is the delay between attempts to write the term.
const termRetryDelay = time.Second

// openStore opens or creates the file in dir and verifies all of it up front, because raft panics if it later
// finds an entry missing.
func openStore(dir string) (*store, error) {
	path := filepath.Join(dir, FileName)
	db, err := boltfile.Open(path, string(bucketLog), string(bucketStable), string(bucketSnapshots))
	s := &store{db: db, closing: make(chan struct{})}
	if err == nil {
		if err = s.verify(); err != nil {
			err = fmt.Errorf("open %s: %w", path, errors.Join(err, s.close()))
		}
	}
	switch {
	case errors.Is(err, errDamaged):
		return nil, fmt.Errorf("%w; without this file, the gateway rejoins its site as a new gateway", err)
	case err != nil:
		return nil, err
	}
	return s, nil
}

func (s *store) update(fn func(tx *bolt.Tx) error) error {
	const flushes = 2 // bbolt syncs the data, and then the meta page
	err := s.flushes.MeasureEach(flushes, func() error {
		if s.beforeFlush != nil {
			s.beforeFlush()
		}
		return s.db.Update(fn)
	})
	if err != nil {
		reason := err.Error()
		s.failure.Store(&reason)
	} else if s.failure.Load() != nil {
		s.failure.Store(nil)
	}
	return err
}

// sampleInterval is how often sampleWhileSlow looks at the meter.
const sampleInterval = 5 * time.Second

// sampleWhileSlow commits an empty transaction whenever that is the only way to learn whether the disk is still slow,
// until ctx is canceled.
func (s *store) sampleWhileSlow(ctx context.Context) {
	for retry.Sleep(ctx, retry.UntilNext(sampleInterval)) == nil {
		if s.flushes.NeedsSample() {
			_ = s.update(func(*bolt.Tx) error { return nil }) // update records an error
		}
	}
}

// stopRetries makes SetUint64 stop retrying.
func (s *store) stopRetries() { s.once.Do(func() { close(s.closing) }) }

func (s *store) close() error {
	s.stopRetries()
	return s.db.Close()
}

// FirstIndex implements raft.LogStore.
func (s *store) FirstIndex() (uint64, error) { return s.edge((*bolt.Cursor).First) }

// LastIndex implements raft.LogStore.
func (s *store) LastIndex() (uint64, error) { return s.edge((*bolt.Cursor).Last) }

func (s *store) edge(move func(*bolt.Cursor) (k, v []byte)) (index uint64, err error) {
	err = s.db.View(func(tx *bolt.Tx) error {
		if k, _ := move(tx.Bucket(bucketLog).Cursor()); len(k) == 8 {
			index = binary.BigEndian.Uint64(k)
		}
		return nil
	})
	return index, err
}

// GetLog implements raft.LogStore.
func (s *store) GetLog(index uint64, l *raft.Log) error {
	return s.db.View(func(tx *bolt.Tx) error {
		v := tx.Bucket(bucketLog).Get(logKey(index))
		if v == nil {
			return raft.ErrLogNotFound
		}
		return decodeEntry(index, v, l)
	})
}

// termOf returns the term of a log entry, or of the snapshot that ends at its index. It returns 0 if there
// is neither.
func (s *store) termOf(index uint64) (uint64, error) {
	var l raft.Log
	err := s.GetLog(index, &l)
	if !errors.Is(err, raft.ErrLogNotFound) {
		return l.Term, err
	}
	list, err := snapshots{s}.List()
	for _, m := range list {
		if m.Index == index {
			return m.Term, nil
		}
	}
	return 0, err
}

// forget deletes the log, the snapshots, the promise and the term, and keeps the last vote and the site ID.
// The promise goes because it applies only to a gateway that never had a log. The term goes because it may be
// far ahead of the site's, which would make every leader step down.
func (s *store) forget() error {
	return s.update(func(tx *bolt.Tx) error {
		for _, name := range [][]byte{bucketLog, bucketSnapshots} {
			if err := tx.DeleteBucket(name); err != nil {
				return err
			}
			if _, err := tx.CreateBucket(name); err != nil {
				return err
			}
		}
		stable := tx.Bucket(bucketStable)
		return errors.Join(stable.Delete(keyPromise), stable.Delete(keyTerm))
	})
}

// IsMonotonic implements raft.MonotonicLogStore: the log has no gaps.
func (s *store) IsMonotonic() bool { return true }

// StoreLog implements raft.LogStore.
func (s *store) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (s *store) StoreLogs(logs []*raft.Log) error {
	return s.update(func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketLog)
		for _, l := range logs {
			if err := b.Put(logKey(l.Index), encodeEntry(l)); err != nil {
				return err
			}
		}
		return nil
	})
}

// DeleteRange implements raft.LogStore.
func (s *store) DeleteRange(first, last uint64) error {
	return s.update(func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketLog)
		end := logKey(last)
		var keys [][]byte
		c := b.Cursor()
		for k, _ := c.Seek(logKey(first)); k != nil && bytes.Compare(k, end) <= 0; k, _ = c.Next() {
			keys = append(keys, bytes.Clone(k))
		}
		return deleteAll(b, keys)
	})
}

// deleteAll deletes the given keys. Callers collect the keys first because a bbolt cursor may skip a key
// after a deletion.
func deleteAll(b *bolt.Bucket, keys [][]byte) error {
	for _, k := range keys {
		if err := b.Delete(k); err != nil {
			return err
		}
	}
	return nil
}

// Set implements raft.StableStore.
func (s *store) Set(key, value []byte) error {
	isVote := bytes.Equal(key, keyVote)
	if isVote || bytes.Equal(key, keyTerm) {
		s.voting.Add(1)
		defer s.voting.Add(-1)
	}
	return s.update(func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketStable)
		if isVote {
			if err := b.Put(keyLastVoteTerm, seal(keyLastVoteTerm, logKey(s.voteTerm.Load()))); err != nil {
				return err
			}
		}
		return b.Put(key, seal(key, value))
	})
}

// isVoting reports whether raft is writing a term or a vote, so that it is taking part in an election.
func (s *store) isVoting() bool { return s.voting.Load() > 0 }

// Get implements raft.StableStore. It returns nil if there is no value.
func (s *store) Get(key []byte) (value []byte, err error) {
	err = s.db.View(func(tx *bolt.Tx) error {
		v := tx.Bucket(bucketStable).Get(key)
		if v == nil {
			return nil
		}
		body, err := unseal(key, v)
		value = bytes.Clone(body)
		return err
	})
	return value, err
}

// SetUint64 implements raft.StableStore. Raft panics if the term cannot be written, but a gateway with a full
// or failed disk still has other work to do, so this method retries instead of failing. In the meantime raft
// is blocked on this gateway and the other voters continue without it.
//
// Raft writes a vote as its term and then its candidate, and acts on it only after both. They share a transaction,
// which saves a third of an election's flushes.
func (s *store) SetUint64(key []byte, v uint64) error {
	if bytes.Equal(key, keyLastVoteTerm) {
		s.voteTerm.Store(v)
		return nil
	}
	for {
		if err := s.Set(key, logKey(v)); err == nil || !bytes.Equal(key, keyTerm) {
			return err
		}
		select {
		case <-time.After(termRetryDelay):
		case <-s.closing:
			return nil // raft is shutting down and its transport is closed
		}
	}
}

// Keys that raft uses.
var (
	keyTerm         = []byte("CurrentTerm")
	keyLastVoteTerm = []byte("LastVoteTerm")
	keyVote         = []byte("LastVoteCand") // written last for each vote
)

// GetUint64 implements raft.StableStore. It returns 0 if there is no value.
//
// It also returns 0 for the term of a new gateway, even if a term was written. Raft will not bootstrap a
// store that has a term, yet it writes the term before the first log entry. After a power failure between
// those two writes, the gateway would never be able to form a site.
func (s *store) GetUint64(key []byte) (uint64, error) {
	v, err := s.Get(key)
	if err != nil || v == nil {
		return 0, err
	}
	if bytes.Equal(key, keyTerm) {
		if isNew, err := s.isNew(); isNew || err != nil {
			return 0, err
		}
	}
	if len(v) != 8 {
		return 0, fmt.Errorf("%s has %d bytes: %w", key, len(v), errDamaged)
	}
	return binary.BigEndian.Uint64(v), nil
}

// isNew reports whether this gateway has never had a log entry and has never voted, in which case it may use
// any term.
func (s *store) isNew() (fresh bool, err error) {
	err = s.db.View(func(tx *bolt.Tx) error {
		entry, _ := tx.Bucket(bucketLog).Cursor().First()
		snapshot, _ := tx.Bucket(bucketSnapshots).Cursor().First()
		stable := tx.Bucket(bucketStable)
		emptyLog := entry == nil && snapshot == nil
		fresh = emptyLog && stable.Get(keyVote) == nil && stable.Get(keySite) == nil
		return nil
	})
	return fresh, err
}

func logKey(index uint64) []byte { return binary.BigEndian.AppendUint64(nil, index) }
