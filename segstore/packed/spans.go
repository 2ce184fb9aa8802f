package packed

import (
	"encoding/binary"
	"fmt"
	"io"

	"cistern/segstore/segment"
)

// Span is a run of batches that expire together. It starts where the previous span ends.
type Span struct {
	Next    int64 // offset after its last record
	Arrival segment.Arrival
}

// maxSpanLen is the largest size of an encoded span, in bytes.
const maxSpanLen = 20

// appendSpans appends the spans of a block whose first offset is first.
func appendSpans(dst []byte, first int64, spans []Span) []byte {
	previous := Span{Next: first}
	for _, s := range spans {
		dst = binary.AppendVarint(dst, s.Next-previous.Next)
		dst = binary.AppendVarint(dst, s.Arrival.Age()-previous.Arrival.Age())
		dst = binary.AppendVarint(dst, int64(s.Arrival.Lag())-int64(previous.Arrival.Lag()))
		previous = s
	}
	return dst
}

// cutSpans splits a block's data into its spans and its compressed batches.
func cutSpans(data []byte, b Block) (spans []Span, rest []byte, err error) {
	var age, lag int64
	for next := b.First; next != b.Next; {
		for _, field := range []*int64{&next, &age, &lag} {
			delta, n := binary.Varint(data)
			if n <= 0 {
				return nil, nil, fmt.Errorf("block: its spans do not cover its offsets: %w", ErrDamaged)
			}
			*field += delta
			data = data[n:]
		}
		spans = append(spans, Span{next, segment.NewArrival(age, segment.Lag(lag))})
	}
	return spans, data, nil
}

// ReadSpans returns the spans of a block without decompressing it. It returns [ErrDamaged] or an error from r.
func (h *Header) ReadSpans(r io.ReaderAt, b Block) ([]Span, error) {
	data, err := h.readData(r, b)
	if err != nil {
		return nil, err
	}
	spans, _, err := cutSpans(data, b)
	return spans, err
}
