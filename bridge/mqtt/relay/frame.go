package relay

import (
	"bufio"
	"bytes"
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

// A connection begins with the sender's origin and the reading of its clock, as big-endian 64-bit numbers. Frames follow,
// each a four-byte big-endian length and a wireLive in MessagePack. The clock is monotonic, and counts nanoseconds.

// wireLive is a record.Live.
type wireLive struct {
	Stream    string `msgpack:"s"`
	Partition int32  `msgpack:"p"`
	Completed uint64 `msgpack:"d"`
	End       int64  `msgpack:"e"`
	IsFull    bool   `msgpack:"f,omitempty"`

	Publish    []byte `msgpack:"m,omitempty"` // an MQTT 5 PUBLISH
	Number     uint64 `msgpack:"n,omitempty"`
	After      uint64 `msgpack:"a,omitempty"`
	Clock      int64  `msgpack:"k,omitempty"` // when it was queued
	Client     string `msgpack:"c,omitempty"`
	Time       int64  `msgpack:"t,omitempty"` // the record's timestamp
	ClockUnset bool   `msgpack:"u,omitempty"`
}

const (
	// maxFrameBytes is large enough for the largest message that a gateway accepts.
	maxFrameBytes = metadata.MaxLargeBatchBytes + 4<<10
	// maxReusedBytes is the size up to which buffers are kept.
	maxReusedBytes = 64 << 10
	// maxDrift is the inverse of how much faster one gateway's clock may run than another's. NTP slews by up to half of it.
	maxDrift = 1000
)

var errMalformed = errors.New("malformed frame")

// frameWriter writes the frames of one connection.
type frameWriter struct {
	out     *bufio.Writer
	start   time.Time // the zero of the clock
	encoder *msgpack.Encoder
	wire    wireLive
	body    bytes.Buffer
	publish []byte
}

func newFrameWriter(conn io.Writer, origin uint64, start time.Time) *frameWriter {
	const tlsRecordBytes = 16 << 10
	w := &frameWriter{out: bufio.NewWriterSize(conn, tlsRecordBytes), start: start}
	w.encoder = msgpack.NewEncoder(&w.body)
	w.encoder.UseCompactInts(true)
	_ = binary.Write(w.out, binary.BigEndian, [2]uint64{origin, uint64(time.Since(start))}) // it fits in the buffer
	return w
}

// write writes and flushes frames.
func (w *frameWriter) write(all []record.Live) error {
	for i := range all {
		w.encode(&all[i])
		// After an error, the writer does nothing, and Flush returns it.
		_, _ = w.out.Write(binary.BigEndian.AppendUint32(w.out.AvailableBuffer(), uint32(w.body.Len())))
		_, _ = w.body.WriteTo(w.out)
	}
	if cap(w.publish) > maxReusedBytes {
		w.publish, w.body, w.wire = nil, bytes.Buffer{}, wireLive{}
	}
	return w.out.Flush()
}

// encode encodes l into w.body.
func (w *frameWriter) encode(l *record.Live) {
	w.body.Reset()
	w.wire = wireLive{Stream: l.Partition.Stream, Partition: l.Partition.Partition, Completed: l.Completed, End: l.End, IsFull: l.IsFull}
	if m := l.Message; m != nil {
		p := packet.Publish{Topic: record.UnsafeBytes(m.Topic), Payload: m.Payload, QoS: m.QoS, PacketID: 1, Retain: m.Retain, Properties: m.Properties}
		w.publish = p.AppendTo(w.publish[:0], packet.V5)
		w.wire.Publish = w.publish
		w.wire.Number = l.Number
		w.wire.After = l.After
		w.wire.Clock = int64(l.SentAt.Sub(w.start))
		w.wire.Client = m.Client
		w.wire.Time = m.Time.UnixMilli()
		w.wire.ClockUnset = m.ClockUnset
	}
	if err := w.encoder.Encode(&w.wire); err != nil {
		panic(err) // cannot happen: it contains only strings and numbers
	}
}

// frameReader reads the frames of one connection.
type frameReader struct {
	in      io.Reader
	origin  uint64
	decoder *msgpack.Decoder
	wire    wireLive
	buf     []byte
	body    bytes.Reader

	// zero is when the sender's clock read 0, judging by the frame that arrived fastest. That was known at syncedAt.
	zero, syncedAt time.Time
}

// newFrameReader reads the beginning of a connection. Errors come from in.
func newFrameReader(in io.Reader) (*frameReader, error) {
	var hello [2]uint64
	if err := binary.Read(in, binary.BigEndian, &hello); err != nil {
		return nil, err
	}
	now := time.Now()
	r := &frameReader{in: in, origin: hello[0], zero: now.Add(-time.Duration(hello[1])), syncedAt: now}
	r.decoder = msgpack.NewDecoder(&r.body)
	return r, nil
}

// read returns the next frame. It returns errMalformed or an error from the connection.
func (r *frameReader) read() (record.Live, error) {
	if err := r.fill(4); err != nil {
		return record.Live{}, err
	}
	n := binary.BigEndian.Uint32(r.buf)
	if n > maxFrameBytes {
		return record.Live{}, fmt.Errorf("%w: %d bytes, the limit is %d", errMalformed, n, maxFrameBytes)
	}
	if err := r.fill(int(n)); err != nil {
		return record.Live{}, err
	}
	l, err := r.decode()
	if err != nil {
		return l, fmt.Errorf("%w: %w", errMalformed, err)
	}
	return l, nil
}

// fill reads n bytes into r.buf.
func (r *frameReader) fill(n int) error {
	if cap(r.buf) < n || cap(r.buf) > maxReusedBytes {
		r.buf = make([]byte, n)
	}
	r.buf = r.buf[:n]
	r.body.Reset(r.buf)
	_, err := io.ReadFull(r.in, r.buf)
	return err
}

func (r *frameReader) decode() (record.Live, error) {
	r.wire = wireLive{}
	w := &r.wire
	if err := r.decoder.Decode(w); err != nil {
		return record.Live{}, err
	}
	l := record.Live{
		Origin: r.origin, Partition: metadata.PartitionID{Stream: w.Stream, Partition: w.Partition},
		Number: w.Number, After: w.After, Progress: record.Progress{Completed: w.Completed, End: w.End}, IsFull: w.IsFull,
	}
	if w.Publish == nil {
		return l, nil
	}
	h, n, err := packet.ParseHeader(w.Publish)
	if err != nil {
		return l, err
	}
	var p packet.Publish
	if err := p.Decode(packet.V5, h.Flags, w.Publish[n:]); err != nil {
		return l, err
	}
	m := &record.Message{
		Topic: string(p.Topic), Client: w.Client, Payload: p.Payload, QoS: p.QoS, Retain: p.Retain, Properties: p.Properties,
		Time: time.UnixMilli(w.Time), ClockUnset: w.ClockUnset, Size: record.Overhead + len(w.Publish),
	}
	if !record.IsTopic(m.Topic) {
		return l, fmt.Errorf("%q is not a valid topic", m.Topic)
	}
	m.SetExpires()
	l.Message = m
	l.SentAt = r.localTime(time.Duration(w.Clock))
	return l, nil
}

// localTime converts a reading of the sender's clock. That shows how long a frame was held up, by TCP during a cut or
// in the socket of a frozen gateway, whatever the gateways' wall clocks say.
func (r *frameReader) localTime(clock time.Duration) time.Time {
	now := time.Now()
	r.zero = r.zero.Add(now.Sub(r.syncedAt) / maxDrift)
	r.syncedAt = now
	if latest := now.Add(-clock); latest.Before(r.zero) {
		r.zero = latest
	}
	return r.zero.Add(clock)
}
