package ingest

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
)

// expectSiteCommit checks the announcements since its last call, and the delay of the last batch.
func (c *card) expectSiteCommit(what string, announcements int32, delay time.Duration) {
	c.t.Helper()
	if got := c.interest.announced.Swap(0); got != announcements {
		c.t.Errorf("%s: got %d announcements, want %d", what, got, announcements)
	}
	if got := time.Duration(c.journal.delay.Load()); got != delay {
		c.t.Errorf("%s: the leader may wait %s, want %s", what, got, delay)
	}
}

func TestWhoStartsASiteCommit(t *testing.T) {
	const ms = time.Millisecond
	patient := Sender{Client: "a", Patience: 200 * ms}
	for name, test := range map[string]struct {
		gateways int
		stream   string
		from     Sender
		wait     time.Duration
		starts   bool
	}{
		"QoS 0":                     {3, "auto", unawaited, 900 * ms, true},
		"QoS 1":                     {3, "auto", patient, patient.Patience - gatherTime, true},
		"a site of one gateway":     {1, "auto", patient, patient.Patience, false},
		"no patience":               {3, "auto", Sender{Client: "a"}, 0, false},
		"too little for the leader": {3, "auto", Sender{Client: "a", Patience: gatherTime}, 0, false},
		"the only client":           {3, "auto", Sender{Client: "other", Patience: time.Second}, 0, false},
		"a wanted topic":            {3, "auto", Sender{Client: "a", Topic: "wanted", Patience: Unawaited}, 0, false},
		"an alarm":                  {3, "alarms", unawaited, 0, false},
		"a fixed window":            {3, "fixed", unawaited, fixedWindow, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCard(t, test.gateways)
				c.afterOthers()
				c.expectWait("the record", c.send(test.stream, test.from), test.wait)
				if test.starts {
					c.expectSiteCommit("the record", 1, gatherTime)
				} else {
					c.expectSiteCommit("the record", 0, 0)
				}
			})
		})
	}
}

// A gateway that joins a commit must not announce it again, or commits would never stop.
func TestWhoJoinsASiteCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, 3)
		join := func(stream, lane string) <-chan time.Duration {
			c.afterOthers()
			waited := c.send(stream, unawaited)
			synctest.Wait()
			c.interest.join(lane)
			return waited
		}
		c.expectWait("a record in the lane", join("auto", metadata.DefaultLane), 0)
		c.expectSiteCommit("a record in the lane", 0, gatherTime)
		c.expectWait("a fixed window", join("fixed", metadata.DefaultLane), fixedWindow)
		c.expectSiteCommit("a fixed window", 0, 0)
		c.expectWait("a record in another lane", join("bulk", metadata.DefaultLane), 900*time.Millisecond)

		time.Sleep(time.Minute)
		c.interest.join(metadata.DefaultLane)
		c.expectWait("a record that is rare only on its gateway", c.send("auto", unawaited), maxWait)
	})
}

// With a spent allowance, urgent records join too, but not at the pace of a gateway that has more left.
func TestThrottledRecordsJoinASiteCommit(t *testing.T) {
	const ms = time.Millisecond
	const interval = 290 * ms // of one lane on three gateways
	for _, test := range []struct {
		joinAfter, want time.Duration
		announcements   int32
	}{
		{200 * ms, 200 * ms, 0},
		{100 * ms, interval, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCard(t, 3)
			c.spendAllowance()
			urgent := Sender{Client: "a"}
			c.expectWait("the first record", c.send("auto", urgent), 0)
			c.expectSiteCommit("the first record", 1, 0)
			time.AfterFunc(test.joinAfter, func() { c.interest.join(metadata.DefaultLane) })
			c.expectWait("the next record", c.send("auto", urgent), test.want)
			c.expectSiteCommit("the next record", test.announcements, gatherTime)

			time.Sleep(time.Second)
			for range 3 {
				c.expectWait("an alarm", c.send("alarms", urgent), 0)
			}
			c.expectSiteCommit("the alarms", 1, 0) // the first one needed no exemption
		})
	}
}
