package rebatch

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"hash/crc32"
	"testing"

	"cistern/gossip/metadata"
)

// A Kafka client may end its batch with an empty gzip member, so that the stated size is 0. Building each
// outgoing batch decompresses the whole stored batch, so one outgoing batch per record would take hours.
func TestEmptyGzipMemberDoesNotShrinkBatches(t *testing.T) {
	const lengthAt, crcAt = 8, 17
	run := bytes.NewBuffer(stored(t, metadata.CodecGzip, 0, 1, false, readings(0, 100)))
	if err := gzip.NewWriter(run).Close(); err != nil {
		t.Fatal(err)
	}
	b := run.Bytes()
	binary.BigEndian.PutUint32(b[lengthAt:], uint32(len(b)-lengthAt-4))
	binary.BigEndian.PutUint32(b[crcAt:], crc32.Checksum(b[crcAt+4:], crc32.MakeTable(crc32.Castagnoli)))
	if n := len(outBatches(t, nil, b, Options{OriginalTime: true})); n != 1 {
		t.Errorf("got %d outgoing batches, want 1", n)
	}
}
