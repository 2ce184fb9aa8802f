package drain

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"cistern/segstore/batch"
)

// dlqFunc adapts a function to DLQ.
type dlqFunc func(DeadLetter) error

func (f dlqFunc) Add(p DeadLetter) error { return f(p) }

// rejectRanges rejects batches that overlap any of the ranges, and names the first of those.
func rejectRanges(ranges []Range) func([]byte) error {
	return func(out []byte) error {
		h, _ := batch.ParseHeader(out)
		for _, r := range ranges {
			if h.BaseOffset < r.To && h.NextOffset() > r.From {
				e := rejectedError("INVALID_RECORD")
				e.Records, e.RecordSpecific = r, true
				return e
			}
		}
		return nil
	}
}

// numberedRecord is a record as the upstream tells it from a duplicate.
type numberedRecord struct {
	Offset, Producer int64
	Sequence         int32
}

// deliverNumbered is like deliver, but returns the producer ID and sequence number of each record that has arrived.
func (td *testDrain) deliverNumbered(t *testing.T, reject func([]byte) error) (all []numberedRecord) {
	t.Helper()
	td.deliverBatches(t, func(s *sentBatch) error {
		if err := reject(s.b); err != nil {
			return err
		}
		for i, r := range recordsOf(t, s.b) {
			all = append(all, numberedRecord{r.Offset, s.id, s.sequence + int32(i)})
		}
		return nil
	})
	return all
}

// A drainer starts from a cursor before a dead letter, and the upstream would now accept it. It leaves the letter to the queue,
// and numbers all other records as its predecessor did.
func TestRestartBeforeDeadLetter(t *testing.T) {
	for name, rejected := range map[string][]Range{
		"first record":       {{From: 0, To: 1}},
		"within a batch":     {{From: 14, To: 15}},
		"range":              {{From: 13, To: 18}},
		"whole batch":        {{From: 10, To: 20}},
		"successive letters": {{From: 19, To: 20}, {From: 20, To: 21}, {From: 21, To: 23}},
		"scattered letters":  {{From: 3, To: 4}, {From: 5, To: 6}, {From: 31, To: 32}},
		"last record":        {{From: 39, To: 40}},
	} {
		for _, preferredBytes := range []int{1, 64 << 10} {
			for _, isCrash := range []bool{true, false} { // otherwise the cursor is older than any acknowledgment
				runInBubble(t, fmt.Sprintf("%s, batches of %d bytes, crash %t", name, preferredBytes, isCrash), func(t *testing.T) {
					log, q, state := newFakeLog(t, 0, 4), &fakeDLQ{}, newFakeState(nil)
					config := func(dlq DLQ) Config {
						return Config{DLQ: dlq, NextDeadLetter: q.next, Sink: &fakeSink{ownIDs: true, traits: Traits{PreferredBytes: preferredBytes}}}
					}
					var stored []byte
					b := startDrainWith(t, log, state, ProducerSession{}, config(dlqFunc(func(p DeadLetter) error {
						if isCrash && len(q.batches) == 0 {
							stored = slices.Clone(state.Get(StateKey(testPartition)))
						}
						return q.Add(p)
					})))
					synctest.Wait()
					stored = slices.Clone(state.Get(StateKey(testPartition)))
					before := b.deliverNumbered(t, rejectRanges(rejected))
					b.stop()
					letters := q.offsets(t)
					if len(q.batches) != len(rejected) || len(before)+len(letters) != 40 {
						t.Fatalf("got the dead letters %v and %d other records, want %v and the rest of 40", letters, len(before), rejected)
					}

					state = newFakeState(stored)
					from := state.cursor(t).Position
					if from > letters[0] {
						t.Fatalf("the stored cursor is at %d, want it before the dead letters %v", from, letters)
					}
					b = startDrainWith(t, log, state, ProducerSession{}, config(noDLQ{}))
					want := slices.DeleteFunc(before, func(r numberedRecord) bool { return r.Offset < from })
					if got := b.deliverNumbered(t, rejectRanges(nil)); !slices.Equal(want, got) {
						t.Errorf("records after the restart (-want +got):\n%s", cmp.Diff(want, got))
					}
					if s := b.Status().Partitions[0]; s.DeadLettered != int64(len(letters)) || s.Missed != 0 || s.Cursor != 40 {
						t.Errorf("got the status %+v, want the cursor at 40 and %d dead letters", s, len(letters))
					}
				})
			}
		}
	}
}

// After an unclean election, other records have the offsets of a dead letter. They are sent.
func TestDeadLetterOfAnotherBranch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &fakeDLQ{}
		for epoch, tc := range []struct {
			rejected []Range
			want     []int64
		}{{[]Range{{From: 14, To: 15}}, numbers(0, 20, 14)}, {nil, numbers(0, 20)}} {
			log := newFakeLog(t, 0, 1)
			log.epoch = int32(epoch)
			log.grow(t, 1)
			b := startDrainWith(t, log, nil, ProducerSession{Epoch: log.epoch, Seed: 7}, Config{DLQ: q, NextDeadLetter: q.next})
			d := b.deliver(t, rejectRanges(tc.rejected))
			if diff := cmp.Diff(tc.want, d.offsets()); diff != "" {
				t.Errorf("records of epoch %d (-want +got):\n%s", epoch, diff)
			}
			b.stop()
		}
	})
}

// A topic is recreated with a config that accepts the dead letters. It gets all records but those.
func TestRecreatedTopicGetsNoDeadLetters(t *testing.T) {
	for _, rejected := range [][]int64{{5}, {0, 4, 5, 9}} {
		for _, restarts := range []bool{false, true} {
			forEachTopology(t, fmt.Sprint(rejected, " restart ", restarts), func(t *testing.T, s scenario) {
				for _, offset := range rejected {
					r := recordID{s.log.history, offset}
					s.broker.poison[r], s.missing[r] = "INVALID_RECORD", true
				}
				s.boot()
				s.publish(10)
				for range 30 {
					s.sleep(MaxBackoff)
					s.deliver()
				}
				if restarts {
					s.boot()
				}
				s.onBroker(func(br *broker) { br.topics++; br.truncate(0); clear(br.poison) })
				s.publish(1)
				if err := s.drainRemaining(); err != nil {
					t.Fatal(err)
				}
				var got []int64
				s.onBroker(func(br *broker) {
					for _, a := range br.log {
						for _, r := range a.records {
							got = append(got, r.offset)
						}
					}
				})
				slices.Sort(got)
				if diff := cmp.Diff(numbers(0, 11, rejected...), got); diff != "" {
					t.Errorf("records in the new topic (-want +got):\n%s", diff)
				}
				if r, _ := decodeCheckpoint(s.siteState.durable); r.Counts.DeadLettered.Records != int64(len(rejected)) {
					t.Errorf("got %d dead letters, want %d", r.Counts.DeadLettered.Records, len(rejected))
				}
				s.endAll()
			})
		}
	}
}

func TestEpochAt(t *testing.T) {
	for _, epochs := range [][]int32{{0}, {7}, {0, 1, 2}, {0, 0, 5, 5, 6, 40}, {3, 4, 9}} { // of batches of ten records
		log := newFakeLog(t, 100, 0)
		for _, log.epoch = range epochs {
			log.grow(t, 1)
		}
		for i := range 10*len(epochs) + 1 {
			want := epochs[min(i/10, len(epochs)-1)] // the end of the log belongs to the last epoch
			if got := EpochAt(log, 100+int64(i)); got != want {
				t.Errorf("epochs %v: got %d at offset %d, want %d", epochs, got, 100+i, want)
			}
		}
	}
	if got := EpochAt(newFakeLog(t, 0, 0), 0); got != -1 {
		t.Errorf("empty log: got %d, want -1", got)
	}
}

// Dead letters are looked up for one leader epoch at a time, so a merged batch must end with its epoch.
func TestDeadLetterInLaterEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, q := newFakeLog(t, 0, 1), &fakeDLQ{}
		log.epoch = 1
		log.grow(t, 1)
		for _, rejected := range [][]Range{{{From: 14, To: 15}}, nil} {
			b := startDrainWith(t, log, nil, ProducerSession{Epoch: 1, Seed: 7}, Config{DLQ: q, NextDeadLetter: q.next, Sink: mergingSink(64 << 10)})
			d := b.deliver(t, rejectRanges(rejected))
			if diff := cmp.Diff(numbers(0, 20, 14), d.offsets()); diff != "" {
				t.Errorf("records (-want +got):\n%s", diff)
			}
			b.stop()
		}
	})
}
