package metadata

import "github.com/vmihailenco/msgpack/v5"

// storedStream is a StreamConfig as it is encoded, on flash and between gateways. The format has CodecZstd for gzip, the
// default, and marks zstd with IsZstd.
type storedStream struct {
	streamFields `msgpack:",inline"`
	IsZstd       bool `msgpack:",omitempty"` // otherwise CodecZstd stands for gzip
}

// streamFields is a StreamConfig without its methods.
type streamFields StreamConfig

// EncodeMsgpack implements msgpack.CustomEncoder.
func (c StreamConfig) EncodeMsgpack(e *msgpack.Encoder) error {
	s := storedStream{streamFields(c), c.Codec == CodecZstd}
	if c.Codec == CodecGzip {
		s.Codec = CodecZstd
	}
	return e.Encode(&s)
}

// DecodeMsgpack implements msgpack.CustomDecoder.
func (c *StreamConfig) DecodeMsgpack(d *msgpack.Decoder) error {
	var s storedStream
	err := d.Decode(&s)
	if s.Codec == CodecZstd && !s.IsZstd {
		s.Codec = CodecGzip
	}
	*c = StreamConfig(s.streamFields)
	return err
}
