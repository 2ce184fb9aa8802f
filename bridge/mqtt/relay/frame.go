package relay

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// wireMessage is the body of a frame. A frame consists of a four-byte big-endian length, followed by a
// wireMessage in MessagePack.
type wireMessage struct {
	Stream      string `msgpack:"s"`
	Partition   int32  `msgpack:"p"`
	Before      int64  `msgpack:"o"`
	MayBeStored bool   `msgpack:"d,omitempty"`
	Client      string `msgpack:"c,omitempty"`
	Time        int64  `msgpack:"t"` // Unix milliseconds
	ClockUnset  bool   `msgpack:"u,omitempty"`
	Publish     []byte `msgpack:"m"` // an MQTT 5 PUBLISH at QoS 0
}

// maxFrameBytes is large enough for the largest message that a gateway accepts.
const maxFrameBytes = metadata.MaxLargeBatchBytes + 4<<10

var errMalformed = errors.New("malformed frame")

func encodeFrame(u record.Unstored) []byte {
	m := u.Message
	p := packet.Publish{Topic: []byte(m.Topic), Payload: m.Payload, Retain: m.Retain, Properties: m.Properties}
	body, err := msgpack.Marshal(&wireMessage{Stream: u.Partition.Stream, Partition: u.Partition.Partition, Before: u.Before,
		MayBeStored: u.MayBeStored, Client: m.Client, Time: m.Time.UnixMilli(), ClockUnset: m.ClockUnset, Publish: p.AppendTo(nil, packet.V5)})
	if err != nil {
		panic(err) // cannot happen: it contains only strings and numbers
	}
	return append(binary.BigEndian.AppendUint32(make([]byte, 0, 4+len(body)), uint32(len(body))), body...)
}

// readFrame returns the next message. It returns errMalformed or an error from in.
func readFrame(in io.Reader) (record.Unstored, error) {
	var length [4]byte
	if _, err := io.ReadFull(in, length[:]); err != nil {
		return record.Unstored{}, err
	}
	n := binary.BigEndian.Uint32(length[:])
	if n > maxFrameBytes {
		return record.Unstored{}, fmt.Errorf("%w: %d bytes, the limit is %d", errMalformed, n, maxFrameBytes)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(in, body); err != nil {
		return record.Unstored{}, err
	}
	u, err := decodeBody(body)
	if err != nil {
		return u, fmt.Errorf("%w: %w", errMalformed, err)
	}
	return u, nil
}

func decodeBody(body []byte) (u record.Unstored, err error) {
	var w wireMessage
	if err := msgpack.Unmarshal(body, &w); err != nil {
		return u, err
	}
	h, n, err := packet.ParseHeader(w.Publish)
	if err != nil {
		return u, err
	}
	var p packet.Publish
	if err := p.Decode(packet.V5, h.Flags, w.Publish[n:]); err != nil {
		return u, err
	}
	m := &record.Message{Topic: string(p.Topic), Client: w.Client, Payload: p.Payload, Retain: p.Retain, Properties: p.Properties,
		Time: time.UnixMilli(w.Time), ClockUnset: w.ClockUnset, Size: record.Overhead + len(w.Publish)}
	if !record.IsTopic(m.Topic) {
		return u, fmt.Errorf("%q is not a valid topic", m.Topic)
	}
	m.SetExpires()
	id := metadata.PartitionID{Stream: w.Stream, Partition: w.Partition}
	return record.Unstored{Message: m, Partition: id, Before: w.Before, MayBeStored: w.MayBeStored}, nil
}
