package quorum

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/hashicorp/raft"
	bolt "go.etcd.io/bbolt"
)

// seal returns value prefixed with a checksum of key and value.
func seal(key, value []byte) []byte {
	b := make([]byte, 4, 4+len(value))
	b = append(b, value...)
	binary.BigEndian.PutUint32(b, checksum(key, value))
	return b
}

// unseal verifies the checksum and returns the value. The result aliases b, which is memory owned by bbolt.
func unseal(key, b []byte) ([]byte, error) {
	if len(b) < 4 || binary.BigEndian.Uint32(b) != checksum(key, b[4:]) {
		return nil, fmt.Errorf("key %x: checksum: %w", key, errDamaged)
	}
	return b[4:], nil
}

func checksum(key, value []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value)
}

// entryHeaderSize is the size of an encoded entry's header: the type, the term, the leader's append time (Unix
// ns) and the length of the extensions. The extensions and the data follow it.
const entryHeaderSize = 1 + 8 + 8 + 4

func encodeEntry(l *raft.Log) []byte {
	b := make([]byte, 0, entryHeaderSize+len(l.Extensions)+len(l.Data))
	b = append(b, byte(l.Type))
	b = binary.BigEndian.AppendUint64(b, l.Term)
	b = binary.BigEndian.AppendUint64(b, uint64(l.AppendedAt.UnixNano()))
	b = binary.BigEndian.AppendUint32(b, uint32(len(l.Extensions)))
	b = append(append(b, l.Extensions...), l.Data...)
	return seal(logKey(l.Index), b)
}

func decodeEntry(index uint64, v []byte, l *raft.Log) error {
	b, err := unseal(logKey(index), v)
	if err != nil {
		return fmt.Errorf("log entry %d: %w", index, err)
	}
	if len(b) < entryHeaderSize || int64(binary.BigEndian.Uint32(b[17:])) > int64(len(b)-entryHeaderSize) {
		return fmt.Errorf("log entry %d: %d bytes: %w", index, len(b), errDamaged)
	}
	rest := append([]byte(nil), b[entryHeaderSize:]...)
	extensions := int(binary.BigEndian.Uint32(b[17:]))
	*l = raft.Log{Index: index, Type: raft.LogType(b[0]), Term: binary.BigEndian.Uint64(b[1:]),
		AppendedAt: time.Unix(0, int64(binary.BigEndian.Uint64(b[9:]))), Data: rest[extensions:]}
	if extensions > 0 {
		l.Extensions = rest[:extensions:extensions]
	}
	return nil
}

// verify reads the whole file and checks every checksum.
func (s *store) verify() error {
	return s.db.View(func(tx *bolt.Tx) error {
		snapshot, err := verifySnapshots(tx)
		if err != nil {
			return err
		}
		if err := verifyLog(tx, snapshot); err != nil {
			return err
		}
		return tx.Bucket(bucketStable).ForEach(func(k, v []byte) error {
			_, err := unseal(k, v)
			return err
		})
	})
}

// verifyLog checks that there are no gaps within the log or between the newest snapshot and the log.
func verifyLog(tx *bolt.Tx, snapshot uint64) error {
	var next uint64
	return tx.Bucket(bucketLog).ForEach(func(k, v []byte) error {
		if len(k) != 8 {
			return fmt.Errorf("log key %x: %w", k, errDamaged)
		}
		index := binary.BigEndian.Uint64(k)
		gapAfterSnapshot := next == 0 && index > snapshot+1
		gapInLog := next != 0 && index != next
		if gapAfterSnapshot || gapInLog {
			return fmt.Errorf("log entry %d follows %d (snapshot: %d): %w", index, max(next, 1)-1, snapshot, errDamaged)
		}
		next = index + 1
		var l raft.Log
		return decodeEntry(index, v, &l)
	})
}
