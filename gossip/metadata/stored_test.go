package metadata

import (
	"bytes"
	"testing"

	"github.com/vmihailenco/msgpack/v5"
)

// Every codec survives a round trip. The default, gzip, is stored as CodecZstd.
func TestStoredCodec(t *testing.T) {
	for codec := range CodecZstd + 1 {
		want, got := DefaultStreamConfig("a"), StreamConfig{}
		want.Codec = codec
		b, err := msgpack.Marshal(want)
		if err == nil {
			err = msgpack.Unmarshal(b, &got)
		}
		if err != nil || got != want {
			t.Errorf("got %+v, %v, want %+v", got, err, want)
		}
	}
	older := streamFields(DefaultStreamConfig("a"))
	older.Codec = CodecZstd
	want, _ := msgpack.Marshal(older)
	if got, _ := msgpack.Marshal(DefaultStreamConfig("a")); !bytes.Equal(got, want) {
		t.Errorf("got\n%q, want\n%q", got, want)
	}
}
