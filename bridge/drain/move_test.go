package drain

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
)

// TestMove: under OrderLiveFirst the records to move may be more than one range. Records that arrive before the flows have
// stopped are not in the result.
func TestMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 20)
		log.fresh = true
		b := startDrainWith(t, log, nil, Tenure{}, liveFirst)
		old := b.sink.take()
		log.grow(t, 5)
		live := b.sink.take()
		if unsent, err := b.Undrained(testPartition, 230); err != nil || !slices.Equal(unsent, []Range{{0, 200}, {200, 230}}) {
			t.Errorf("before Move: got undrained ranges %v, %v", unsent, err)
		}
		moved := make(chan []Range)
		go func() {
			unsent, _, err := b.Move(context.Background(), testPartition, 230, "a test")
			if err != nil {
				t.Error(err)
			}
			moved <- unsent
		}()
		synctest.Wait()
		b.answer(live)
		b.answer(old)
		if unsent, want := <-moved, []Range{{10, 200}, {210, 230}}; !slices.Equal(unsent, want) {
			t.Errorf("Move: got ranges %v, want %v", unsent, want)
		}
		rest := b.sink.take()
		wantBases(t, "behind the moved records", rest, 230)
		for ; len(rest) > 0; rest = b.sink.take() {
			b.answer(rest)
		}
		if unsent, _, err := b.Move(t.Context(), testPartition, 230, "again"); err != nil || unsent != nil {
			t.Errorf("second Move: got ranges %v, %v; want none", unsent, err)
		}
	})
}
