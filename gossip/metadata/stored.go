package metadata

import "github.com/vmihailenco/msgpack/v5"

// storedStream is the encoded form of a StreamConfig, both on disk and between gateways. In this format the
// value CodecZstd means gzip, the default codec, and real zstd is marked with a separate flag.
type storedStream struct {
	streamFields `msgpack:",inline"`
	IsZstd       bool `msgpack:"IsZstd,omitempty"` // if false, CodecZstd means gzip
}

// streamFields is StreamConfig without its methods.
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
