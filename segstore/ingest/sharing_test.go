package ingest

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// card is an Accumulator on a disk that wears. Subscribers want the topic "wanted". The streams are "auto", "bulk" and
// "alarms" in three lanes, and "fixed" with a commit window.
type card struct {
	*Accumulator
	t        *testing.T
	journal  *slowJournal
	interest *fakeInterest
}

const fixedWindow = 300 * time.Millisecond

// slowJournal counts commits, each of which takes flushTime and extraTime.
type slowJournal struct {
	*fakeJournal
	commits   atomic.Int64
	extraTime atomic.Int64
	delay     atomic.Int64 // of the last batch; it takes no time

	mu     sync.Mutex
	others int64          // records that other gateways store between two batches
	end    int64          // of the log
	codec  metadata.Codec // of the last batch
}

const flushTime = 5 * time.Millisecond

func (j *slowJournal) Submit(batches []*Batch) {
	j.commits.Add(1)
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, b := range batches {
		j.delay.Store(int64(b.Delay))
		h, _ := batch.ParseHeader(b.Data)
		j.codec = h.Codec()
		b.BaseOffset = j.end + j.others
		j.end = b.BaseOffset + int64(b.Records)
		time.AfterFunc(flushTime+time.Duration(j.extraTime.Load()), func() { b.Done(b) })
	}
}

type fakeInterest struct {
	held, announced atomic.Int32
	join            func(lane string) // announces another gateway's commit
}

func (*fakeInterest) IsWanted(topic string) bool   { return topic == "wanted" }
func (i *fakeInterest) Hold(string)                { i.held.Add(1) }
func (i *fakeInterest) Release(string)             { i.held.Add(-1) }
func (i *fakeInterest) AnnounceCommit(string)      { i.announced.Add(1) }
func (i *fakeInterest) OnCommit(join func(string)) { i.join = join }

func newCard(t *testing.T, gateways int) *card {
	alarms, bulk := stream("alarms", 1, metadata.WindowAuto), stream("bulk", 1, metadata.WindowAuto)
	alarms.Lane, bulk.Lane = metadata.AlarmLane, "bulk"
	j := &slowJournal{fakeJournal: newFakeJournal(stream("auto", 1, metadata.WindowAuto), stream("fixed", 1, fixedWindow), alarms, bulk)}
	interest := new(fakeInterest)
	a := New(Config{Journal: j, Budget: NewBudget(openStore(t), 8e9, func() int { return gateways }), Interest: interest})
	t.Cleanup(a.Close)
	return &card{a, t, j, interest}
}

// spendAllowance puts the budget as far into debt as it can get.
func (c *card) spendAllowance() {
	b := c.cfg.Budget
	b.update()
	b.spent = b.capacity + maxExcess.Seconds()*b.perSecond
}

// stopwatch is a Completion that receives how long a record took, apart from the flush.
type stopwatch struct {
	began  time.Time
	waited chan time.Duration
}

func (s stopwatch) Complete(uint64, int64, error) bool {
	s.waited <- time.Since(s.began) - flushTime
	return false
}

func (stopwatch) Flush() {}

func (c *card) send(stream string, from Sender, headers ...batch.RecordHeader) <-chan time.Duration {
	done := stopwatch{time.Now(), make(chan time.Duration, 1)}
	r := batch.Record{Value: make([]byte, 100), Headers: headers}
	if err := c.AppendFrom(c.t.Context(), from, metadata.PartitionID{Stream: stream}, &r, done, 0); err != nil {
		c.t.Error(err)
	}
	return done.waited
}

// afterOthers lets another client's commit start 100 ms before now, in each lane.
func (c *card) afterOthers() {
	time.Sleep(time.Minute)
	for _, stream := range []string{"auto", "alarms", "bulk"} {
		c.send(stream, Sender{Client: "other"})
	}
	time.Sleep(100 * time.Millisecond)
}

func (c *card) expectWait(what string, waited <-chan time.Duration, want time.Duration) {
	c.t.Helper()
	if got := <-waited; got.Round(10*time.Millisecond) != want {
		c.t.Errorf("%s waited %s, want %s", what, got, want)
	}
}

var (
	unawaited = Sender{Client: "chatter", Topic: "a", Patience: Unawaited}
	retained  = batch.RecordHeader{Key: batch.HeaderRetain, Value: []byte("1")}
)

func TestWhoWaitsForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, 1)
		for _, test := range []struct {
			name, stream string
			from         Sender
			want         time.Duration
		}{
			{"QoS 0", "auto", unawaited, 900 * time.Millisecond},
			{"a short patience", "auto", Sender{Client: "a", Patience: 200 * time.Millisecond}, 200 * time.Millisecond},
			{"a long patience", "auto", Sender{Client: "a", Patience: time.Minute}, 440 * time.Millisecond},
			{"no patience", "auto", Sender{Client: "a"}, 0},
			{"the gateway's own record", "auto", Sender{}, 0},
			{"the only client", "auto", Sender{Client: "other", Patience: time.Second}, 0},
			{"a wanted topic", "auto", Sender{Client: "a", Topic: "wanted", Patience: Unawaited}, 0},
			{"an alarm", "alarms", unawaited, 0},
			{"a fixed window", "fixed", unawaited, fixedWindow},
		} {
			c.afterOthers()
			c.expectWait(test.name, c.send(test.stream, test.from), test.want)
		}
		time.Sleep(maxWait)
		c.expectWait("a rare record", c.send("auto", unawaited), 0)
		c.cfg.Budget = nil
		c.expectWait("a record without a budget", c.send("auto", unawaited), 0)
	})
}

// Firmware resends a message after 500 ms without a PUBACK, so the wait and the commit together must take less. In a site, a
// commit may also have to wait for part of another gateway's.
func TestWaitLeavesRoomForTheCommit(t *testing.T) {
	const ms = time.Millisecond
	patient := Sender{Client: "a", Patience: 400 * ms}
	for _, test := range []struct {
		isStandalone bool
		commit, want time.Duration
	}{
		{true, 30 * ms, 430 * ms}, {true, 120 * ms, 450 * ms}, {true, 440 * ms, 450 * ms}, {true, time.Second, time.Second},
		{false, 30 * ms, 430 * ms}, {false, 120 * ms, 390 * ms}, {false, 240 * ms, 330 * ms}, {false, 440 * ms, 440 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCard(t, 1)
			c.journal.local = test.isStandalone
			c.journal.extraTime.Store(int64(test.commit - flushTime))
			<-c.send("auto", Sender{Client: "other"})
			if took := <-c.send("auto", patient) + flushTime; took != test.want {
				t.Errorf("%+v: a record took %s", test, took)
			}

			c.journal.extraTime.Store(0)
			for range 3 * slowCommitMemory {
				<-c.send("auto", Sender{Client: "other"})
			}
			c.expectWait("a record after the disk has recovered", c.send("auto", patient), patient.Patience)
		})
	}
}

func TestWhatEndsTheWait(t *testing.T) {
	onTopic := func(want string) func(topic string) bool {
		return func(topic string) bool { return topic == want }
	}
	const never = 900 * time.Millisecond
	for name, test := range map[string]struct {
		do   func(c *card)
		want time.Duration
	}{
		"Hurry":                         {func(c *card) { c.Hurry() }, 0},
		"StopWaiting":                   {func(c *card) { c.StopWaiting() }, 0},
		"Close":                         {func(c *card) { c.Close() }, 0},
		"a matching Flush":              {func(c *card) { c.Flush(onTopic("a")) }, 0},
		"another Flush":                 {func(c *card) { c.Flush(onTopic("b")) }, never},
		"a record that can't wait":      {func(c *card) { c.send("auto", Sender{Client: "b"}) }, 0},
		"an alarm":                      {func(c *card) { c.send("alarms", Sender{Client: "b"}) }, never},
		"an alarm behind its PUBACK":    {func(c *card) { c.send("alarms", Sender{Client: "chatter", Patience: time.Second, HasUnacked: true}) }, 0},
		"a reading behind its PUBACK":   {func(c *card) { c.send("bulk", Sender{Client: "chatter", Patience: time.Second, HasUnacked: true}) }, never},
		"a record that can wait little": {func(c *card) { c.send("auto", Sender{Client: "b", Patience: 50 * time.Millisecond}) }, 50 * time.Millisecond},
		"enough records": {func(c *card) {
			for range maxSharedBytes / 100 {
				c.send("auto", unawaited)
			}
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCard(t, 1)
				c.afterOthers()
				waited := c.send("auto", unawaited)
				synctest.Wait()
				test.do(c)
				c.expectWait("the record", waited, test.want)
			})
		})
	}
}

// The values of a lone device arrive while the first one is being committed, or behind its own QoS 0 messages.
func TestLoneDeviceNeverWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, 1)
		from := Sender{Client: "chatter", Patience: time.Second}
		<-c.send("auto", Sender{Client: from.Client})
		c.send("auto", unawaited)
		c.expectWait("the first value", c.send("auto", from), 0)
		c.send("auto", from)
		synctest.Wait()
		if waited := <-c.send("auto", from); waited > 2*flushTime {
			t.Errorf("a value waited %s", waited)
		}
	})
}

func TestRetainedMessagesAreHeldWhileTheyWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, 1)
		held := &c.interest.held
		c.afterOthers()
		c.send("auto", unawaited)
		done := c.send("auto", unawaited, retained)
		c.send("bulk", unawaited, retained)
		if n := held.Load(); n != 2 {
			t.Errorf("%d topics are held, want 2", n)
		}
		<-done
		synctest.Wait()
		if n := held.Load(); n != 0 {
			t.Errorf("%d topics are held after the commit", n)
		}
	})
}

// A new subscription waits for a retained message, whatever delays its commit.
func TestFlushWaitsForRetainedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, 3)
		all := func(string) bool { return true }
		check := func(what, stream string, want time.Duration) {
			c.afterOthers()
			waited := c.send(stream, Sender{Client: "a", Topic: "wanted"}, retained)
			done := c.Flush(all)
			if len(done) != 1 || chans.IsReady(done[0]) {
				t.Fatalf("%s: Flush does not wait for the commit", what)
			}
			<-done[0]
			if len(waited) == 0 {
				t.Fatalf("%s: Flush was done before the record", what)
			}
			c.expectWait(what, waited, want)
			if left := c.Flush(all); len(left) > 0 {
				t.Errorf("%s: %d batches are still pending", what, len(left))
			}
		}
		check("a plain commit", "auto", 0)
		check("a fixed window", "fixed", 0)
		c.spendAllowance()
		c.cfg.Budget.spent *= 2                                  // so that it lasts beyond afterOthers
		check("a spent allowance", "auto", 780*time.Millisecond) // the rest of maxInterval
	})
}

// Subscribers wait for all of these records. At worst, a replica writes each lane's commit once for each gateway.
func TestSpentBudgetLimitsTheCommitsOfASite(t *testing.T) {
	for _, gateways := range []int{1, 3, 5} {
		for _, streams := range [][]string{{"auto"}, {"auto", "bulk", "alarms"}} {
			t.Run(fmt.Sprint(gateways, streams), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCard(t, gateways)
					c.spendAllowance()
					c.cfg.Budget.alarms.AllowN(time.Now(), alarmBurst)
					const period = time.Minute
					var devices sync.WaitGroup
					for _, stream := range streams {
						devices.Go(func() {
							for began := time.Now(); time.Since(began) < period; {
								<-c.send(stream, Sender{Client: stream, Topic: "wanted"})
							}
						})
					}
					devices.Wait()
					daily := int64(gateways) * c.journal.commits.Load() * 4096 * int64(24*time.Hour/period)
					if daily < 3e9 || daily > 7.2e9 {
						t.Errorf("the site's commits take %d MB a day, want much of the 7.2 GB that the store may write, but no more", daily/1e6)
					}
					time.Sleep(time.Minute)
					c.spendAllowance()
					for range 50 {
						c.expectWait("one of a burst of alarms", c.send("alarms", Sender{Client: "a"}), 0)
					}
				})
			})
		}
	}
}
