package status

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"

	"cistern/bridge/drain"
	"cistern/bridge/export"
	"cistern/gossip/metadata"
)

// fakeTransfer is a RecordTransfer that exports pieces and records its calls.
type fakeTransfer struct {
	query   export.Query
	moved   export.MoveOrder
	chunks  []export.Chunk
	err     error
	entered chan struct{} // if not nil, Import sends here, and then waits for leave
	leave   chan struct{}
}

var pieces = []export.Piece{
	{Origin: export.Origin{Site: "s", Gateway: "g", Store: "01"}, Partition: metadata.PartitionID{Stream: "mqtt", Partition: 3}, First: 1, Next: 3, Records: 2, Batches: []byte{0, 255}},
	{Partition: metadata.PartitionID{Stream: "mqtt", Partition: 3}, First: 3, Next: 9, Lost: "a \"bad\" block\nof flash"},
}

func (c *fakeTransfer) Export(_ context.Context, q export.Query, give func(*export.Piece) error) error {
	c.query = q
	for i := range pieces {
		if err := give(&pieces[i]); err != nil {
			return err
		}
	}
	return c.err
}

func (c *fakeTransfer) Move(_ context.Context, o export.MoveOrder) (export.MoveResult, error) {
	c.moved = o
	return export.MoveResult{Skipped: []drain.Range{{From: 1, To: 2}}, InDoubt: true}, c.err
}

func (c *fakeTransfer) Import(_ context.Context, chunk export.Chunk) (export.ImportResult, error) {
	if c.entered != nil {
		c.entered <- struct{}{}
		<-c.leave
	}
	c.chunks = append(c.chunks, chunk)
	return export.ImportResult{Bytes: 1, Next: 2, Records: 3, Before: 4}, c.err
}

// serveTransfer runs a Server with c and returns a client for it.
func serveTransfer(t *testing.T, c RecordTransfer) *Client {
	t.Helper()
	s := startSite(t, nil)
	s.Transfer = c
	return NewClient(s.Socket)
}

func TestExport(t *testing.T) {
	fake := &fakeTransfer{}
	c := serveTransfer(t, fake)
	var got []export.Piece
	collect := func(p *export.Piece) error { got = append(got, *p); return nil }
	q := export.Query{Stream: "a&b", From: export.Undrained, To: 7, Move: true}
	if err := c.Export(t.Context(), q, collect); err != nil || fake.query != q || !reflect.DeepEqual(got, pieces) {
		t.Errorf("got query %+v, pieces %+v, %v; want %+v, %+v", fake.query, got, err, q, pieces)
	}
	o := export.MoveOrder{Store: "01", Export: "x", Partition: pieces[0].Partition, To: 9}
	if m, err := c.Move(t.Context(), o); err != nil || fake.moved != o || !m.InDoubt || !slices.Equal(m.Skipped, []drain.Range{{From: 1, To: 2}}) {
		t.Errorf("got %+v, %v for order %+v; want the answer to %+v", m, err, fake.moved, o)
	}
	fake.err = errors.New("flash is gone")
	if err := c.Export(t.Context(), q, collect); err == nil || err.Error() != "flash is gone" {
		t.Errorf("got %v, want the error of the RecordTransfer", err)
	}
	full := errors.New("the stick is full")
	if err := c.Export(t.Context(), q, func(*export.Piece) error { return full }); !errors.Is(err, full) {
		t.Errorf("got %v, want the error of the callback", err)
	}
}

func TestImport(t *testing.T) {
	fake := &fakeTransfer{}
	c := serveTransfer(t, fake)
	chunk := export.Chunk{Export: "0123456789abcdef", Origin: export.Origin{Site: "plant 7/&"}, Partition: pieces[0].Partition, From: 41,
		Drained: []export.Span{{FirstOffset: 50, LastOffset: 60}}, Batches: slices.Repeat([]byte{0, 255}, export.ChunkBytes/2)}
	taken, err := c.Import(t.Context(), chunk)
	if err != nil || taken != (export.ImportResult{Bytes: 1, Next: 2, Records: 3, Before: 4}) || !reflect.DeepEqual(fake.chunks, []export.Chunk{chunk}) {
		t.Errorf("got %+v, %v; want the answer of the RecordTransfer to the unchanged chunk", taken, err)
	}
	fake.err = errors.New("flash is full")
	if _, err = c.Import(t.Context(), chunk); err == nil || err.Error() != "flash is full" {
		t.Errorf("got %v, want the error of the RecordTransfer", err)
	}
	chunk.Batches = make([]byte, 2*metadata.LargeBatchBytesMax)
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
		go func() { _, err := c.Import(t.Context(), export.Chunk{}); ended <- err }()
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

func TestNoExportOrImportOverTCP(t *testing.T) {
	s := startSite(t, nil)
	s.Transfer = &fakeTransfer{}
	for _, path := range []string{"/export?q={}", "/import"} {
		if code, body := get(t, "http://"+s.Addr().String()+path); code != http.StatusNotFound {
			t.Errorf("%s: got %d %s, want 404", path, code, body)
		}
	}
}

// fakeDrain is a DrainAdmin that records its calls.
type fakeDrain struct{ calls []string }

func (d *fakeDrain) PauseDrain(_ context.Context, o PauseOrder) (PauseAnswer, error) {
	d.calls = append(d.calls, fmt.Sprintf("pause %+v", o))
	return PauseAnswer{Elsewhere: []DrainedAt{{Partition: "mqtt/1", Gateway: "b", Error: "it is stopping"}, {Partition: "mqtt/2"}}}, nil
}

func (d *fakeDrain) SkipDrain(_ context.Context, o SkipOrder) (SkipAnswer, error) {
	d.calls = append(d.calls, fmt.Sprintf("skip %+v", o))
	return SkipAnswer{First: 1, Next: 5, Records: 4}, nil
}

func (d *fakeDrain) RetryDrain(_ context.Context, o RetryOrder) (RetryAnswer, error) {
	d.calls = append(d.calls, fmt.Sprintf("retry %+v", o))
	return RetryAnswer{Done: []Retry{{Partition: "mqtt/1", Records: 3}}}, nil
}

func TestDrainOrders(t *testing.T) {
	s := startSite(t, nil)
	fake := &fakeDrain{}
	s.Drain = fake
	c := NewClient(s.Socket)
	a, err := c.PauseDrain(t.Context(), PauseOrder{Stream: "mqtt", Partition: AllPartitions, On: true})
	if err != nil || a.Done == nil || len(a.Done) != 0 || len(a.Elsewhere) != 2 {
		t.Errorf("pause: got %+v, %v; want two partitions of other gateways", a, err)
	}
	if got := fmt.Sprint(a.Elsewhere); got != "[mqtt/1 is drained by b mqtt/2 is drained by no gateway now]" {
		t.Errorf("partitions of other gateways: got %s", got)
	}
	skipped, err := c.SkipDrain(t.Context(), SkipOrder{Stream: "mqtt", Partition: 2, To: SkipToEnd, Why: "w", Try: true})
	if err != nil || skipped != (SkipAnswer{First: 1, Next: 5, Records: 4}) {
		t.Errorf("skip: got %+v, %v; want the answer of the DrainAdmin", skipped, err)
	}
	if _, err := c.SkipDrain(t.Context(), SkipOrder{To: -2}); err == nil {
		t.Error("offset -2 was accepted")
	}
	again, err := c.RetryDrain(t.Context(), RetryOrder{Stream: "mqtt", Partition: 1})
	if err != nil || len(again.Done) != 1 || again.Done[0].Records != 3 || again.Elsewhere == nil {
		t.Errorf("retry: got %+v, %v; want 3 records", again, err)
	}
	want := []string{"pause {Stream:mqtt Partition:-1 On:true Here:false}", "skip {Stream:mqtt Partition:2 To:-1 Why:w Try:true Exported:false}",
		"retry {Stream:mqtt Partition:1 Here:false}"}
	if !slices.Equal(fake.calls, want) {
		t.Errorf("calls %q, want %q", fake.calls, want)
	}
	s.Drain = nil
	if _, err := c.PauseDrain(t.Context(), PauseOrder{}); !errors.Is(err, ErrNoUplink) {
		t.Errorf("got %v, want ErrNoUplink", err)
	}
}

// The web page on this machine can pause the drain. It can send no other order, and other web pages can send none.
func TestOrdersOfPages(t *testing.T) {
	s := startSite(t, nil)
	s.Drain = &fakeDrain{}
	for _, test := range []struct {
		path, origin string
		want         int
	}{
		{"/drain/pause", "", http.StatusOK},
		{"/drain/pause", "http://" + s.Addr().String(), http.StatusOK},
		{"/drain/pause", "http://evil.example", http.StatusForbidden},
		{"/drain/skip", "", http.StatusNotFound},
		{"/site/remove", "", http.StatusNotFound},
	} {
		r, err := http.NewRequest(http.MethodPost, "http://"+s.Addr().String()+test.path, strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}
		if test.origin != "" {
			r.Header.Set("Origin", test.origin)
		}
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		if answer.StatusCode != test.want {
			t.Errorf("%s from %q: got %s, want %d", test.path, test.origin, answer.Status, test.want)
		}
	}
}
