package metadata

import "github.com/vmihailenco/msgpack/v5"

// storedStream is a StreamConfig as it is encoded, on flash and between gateways. Older versions refuse a stream in gzip,
// and their default was zstd. So Codec is zstd for both. Their streams change to gzip with an update, and they can still open
// the data folder and be members of the site.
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
