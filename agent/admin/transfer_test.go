package admin

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/bridge/export"
	"cistern/bridge/transfer"
	"cistern/gossip/metadata"
)

// fakeTransfer is a RecordTransfer that exports fixed fragments and records its calls.
type fakeTransfer struct {
	query   transfer.Query
	moved   transfer.MoveRequest
	chunks  []transfer.Chunk
	err     error
	entered chan struct{} // if not nil, Import sends here, and then waits for leave
	leave   chan struct{}
}

var fragments = []transfer.Fragment{
	{Origin: transfer.Origin{Site: "s", Gateway: "g", Store: "01"}, Partition: metadata.PartitionID{Stream: "mqtt", Partition: 3}, First: 1, Next: 3, Records: 2, Batches: []byte{0, 255}},
	{Partition: metadata.PartitionID{Stream: "mqtt", Partition: 3}, First: 3, Next: 9, Lost: "a \"bad\" block\non disk"},
}

func (f *fakeTransfer) Export(_ context.Context, q transfer.Query, emit func(*transfer.Fragment) error) error {
	f.query = q
	for i := range fragments {
		if err := emit(&fragments[i]); err != nil {
			return err
		}
	}
	return f.err
}

func (f *fakeTransfer) Move(_ context.Context, o transfer.MoveRequest) (transfer.MoveResult, error) {
	f.moved = o
	return transfer.MoveResult{Skipped: []drain.Range{{From: 1, To: 2}}, InDoubt: true}, f.err
}

func (f *fakeTransfer) Import(_ context.Context, chunk transfer.Chunk) (transfer.ImportResult, error) {
	if f.entered != nil {
		f.entered <- struct{}{}
		<-f.leave
	}
	f.chunks = append(f.chunks, chunk)
	return transfer.ImportResult{Bytes: 1, Next: 2, Records: 3, Before: 4}, f.err
}

// serveTransfer runs a Server with c and returns a client for it.
func serveTransfer(t *testing.T, c *fakeTransfer) *api.Client {
	t.Helper()
	s, _ := start(t, example(), func(s *Server) {
		s.Transfer = c
		api.MoveExported.Handle(s, c.Move)
	})
	return api.NewClient(s.Socket)
}

func TestExport(t *testing.T) {
	fake := &fakeTransfer{}
	c := serveTransfer(t, fake)
	var got []transfer.Fragment
	collect := func(p *transfer.Fragment) error { got = append(got, *p); return nil }
	q := transfer.Query{Stream: "a&b", From: export.Undrained, To: 7, Move: true}
	err := c.Export(t.Context(), q, collect)
	if diff := cmp.Diff(fragments, got); err != nil || fake.query != q || diff != "" {
		t.Errorf("got query %+v, %v, want %+v; fragments (-want +got):\n%s", fake.query, err, q, diff)
	}
	o := transfer.MoveRequest{Store: "01", Export: "x", Partition: fragments[0].Partition, To: 9}
	if m, err := c.Move(t.Context(), o); err != nil || fake.moved != o || !m.InDoubt || !slices.Equal(m.Skipped, []drain.Range{{From: 1, To: 2}}) {
		t.Errorf("got %+v, %v for request %+v; want the response to %+v", m, err, fake.moved, o)
	}
	fake.err = errors.New("disk failed")
	if err := c.Export(t.Context(), q, collect); err == nil || err.Error() != "disk failed" {
		t.Errorf("got %v, want the error of the RecordTransfer", err)
	}
	full := errors.New("the stick is full")
	if err := c.Export(t.Context(), q, func(*transfer.Fragment) error { return full }); !errors.Is(err, full) {
		t.Errorf("got %v, want the error of the callback", err)
	}
}

func TestImport(t *testing.T) {
	fake := &fakeTransfer{}
	c := serveTransfer(t, fake)
	chunk := transfer.Chunk{Export: "0123456789abcdef", Origin: transfer.Origin{Site: "plant 7/&"}, Partition: fragments[0].Partition, From: 41,
		Drained: []transfer.Span{{FirstOffset: 50, LastOffset: 60}}, Batches: slices.Repeat([]byte{0, 255}, export.ChunkBytes/2)}
	taken, err := c.Import(t.Context(), chunk)
	if err != nil || taken != (transfer.ImportResult{Bytes: 1, Next: 2, Records: 3, Before: 4}) || !reflect.DeepEqual(fake.chunks, []transfer.Chunk{chunk}) {
		t.Errorf("got %+v, %v; want the RecordTransfer's response to the unchanged chunk", taken, err)
	}
	fake.err = errors.New("disk is full")
	if _, err = c.Import(t.Context(), chunk); err == nil || err.Error() != "disk is full" {
		t.Errorf("got %v, want the error of the RecordTransfer", err)
	}
	chunk.Batches = make([]byte, 2*metadata.MaxLargeBatchBytes)
	if _, err = c.Import(t.Context(), chunk); err == nil || len(fake.chunks) != 2 {
		t.Errorf("chunk above the limit: got %v, want an error", err)
	}
}

// Only one chunk is in memory at a time; the next request waits.
func TestImportsOneAtATime(t *testing.T) {
	fake := &fakeTransfer{entered: make(chan struct{}), leave: make(chan struct{})}
	c := serveTransfer(t, fake)
	ended := make(chan error, 2)
	for range 2 {
		go func() { _, err := c.Import(t.Context(), transfer.Chunk{}); ended <- err }()
	}
	for n := range 2 {
		<-fake.entered
		if len(fake.chunks) != n {
			t.Errorf("got %d stored chunks when the next Import began, want %d", len(fake.chunks), n)
		}
		fake.leave <- struct{}{}
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
}
