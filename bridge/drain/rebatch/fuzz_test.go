package rebatch

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// FuzzNext calls Next with random bytes. If sealed is set, the checksums are fixed up, because the fuzzer
// can't find valid ones. Every record that can be decoded must then appear unchanged in the outgoing batches.
func FuzzNext(f *testing.F) {
	for seed := range uint64(6) {
		w := newStoredLog(f, newRand(seed))
		f.Add(w.run, seed%2 == 0, seed%3 == 0, true)
	}
	f.Add(stored(f, metadata.CodecNone, 0, 1, true, unsetClock(readings(0, 2), boot, 0)), true, false, true)
	f.Add([]byte(nil), true, true, false)
	f.Add(make([]byte, 3*batch.HeaderLen), true, true, true)
	f.Fuzz(func(t *testing.T, run []byte, merge, identified, sealed bool) {
		if sealed {
			run = seal(run)
		}
		s, o := New(config()), Options{}
		if identified {
			o.IDs = idsOf("s/t/0")
		}
		if merge {
			o.Merge.Bytes = 8 << 10
		}
		run = bytes.Clone(run)
		for len(run) > 0 {
			s.Correct(run)
			p, err := s.Next(run, nil, o)
			if err != nil {
				_, _, rest, nextErr := batch.Cut(run)
				if _, ok := errors.AsType[*DamageError](err); !ok || nextErr != nil {
					return
				}
				run = rest
				continue
			}
			checkOutBatch(t, run, &p, &o)
			checkRecords(t, run[:p.Used], &p)
			run = run[p.Used:]
		}
	})
}

// checkRecords compares the records of an outgoing batch with those of the stored batches.
func checkRecords(t *testing.T, run []byte, p *OutBatch) {
	if !p.Copied {
		return // a slice of the run, which checkOutBatch has already compared
	}
	var want []batch.Record
	for len(run) > 0 {
		_, one, rest, err := batch.Cut(run)
		if err != nil {
			t.Fatal(err)
		}
		if p.Used == len(one) && bytes.Equal(one[batch.HeaderLen:], p.Bytes[batch.HeaderLen:]) {
			return // only its timestamps were shifted
		}
		for r, err := range batch.Records(one, maxSectionBytes) {
			if err != nil {
				t.Fatalf("an outgoing batch was built from a batch that can't be decoded: %v", err)
			}
			want = append(want, r)
		}
		run = rest
	}
	got := decode(t, p.Bytes)
	if len(got) != len(want) {
		t.Fatalf("%d records, want %d", len(got), len(want))
	}
	for i := range got {
		// Timestamps may have been corrected, and an ID may have been added as the last header.
		got[i].Timestamp = want[i].Timestamp
		got[i].Headers = got[i].Headers[:min(len(want[i].Headers), len(got[i].Headers))]
		want[i].Offset = want[0].Offset + int64(i)
	}
	mustEqual(t, got, want)
}

// seal fixes up the checksums of the batches in run.
func seal(run []byte) []byte {
	run = bytes.Clone(run)
	for rest := run; ; {
		_, one, after, err := batch.Cut(rest)
		if err != nil || len(after) == len(rest) {
			return run
		}
		binary.BigEndian.PutUint32(one[17:], crc32.Checksum(one[21:], crc32.MakeTable(crc32.Castagnoli)))
		rest = after
	}
}
