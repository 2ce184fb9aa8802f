package segstore

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

func TestCommitDelay(t *testing.T) {
	start := time.Unix(1000, 0)
	const commit = 4 * time.Millisecond
	for _, c := range []struct {
		name    string
		last    int           // records in the last commit
		waiting int           // records queued for the next commit
		later   time.Duration // time since the last commit
		want    time.Duration
	}{
		{"before the first commit", 0, 1, 0, 0},
		{"a single device", 1, 1, 0, 0},
		{"half of the records are queued", 8, 4, 0, commit / delayDivisor},
		{"all records are queued", 8, 8, 0, 0},
		{"more than expected", 8, 9, 0, 0},
		{"some time has passed", 8, 4, commit / delayDivisor / 2, commit / delayDivisor / 2},
		{"the delay is over", 8, 4, commit, 0},
	} {
		var d CommitDelay
		if c.last > 0 {
			d.Ended(c.last, commit, start)
		}
		if got := d.Wait(c.waiting, start.Add(c.later)); got != c.want {
			t.Errorf("%s: delay %s, want %s", c.name, got, c.want)
		}
	}
}

// The delay depends on the duration of recent commits.
func TestCommitDelayAdapts(t *testing.T) {
	var d CommitDelay
	start := time.Unix(1000, 0)
	d.Ended(2, time.Millisecond, start)
	for range 100 { // the disk becomes slow
		d.Ended(2, time.Second, start)
	}
	if got := d.Wait(1, start); got != maxDelay {
		t.Errorf("delay %s with a slow disk, want %s", got, maxDelay)
	}
	for range 100 { // the disk becomes fast again
		d.Ended(2, time.Millisecond, start)
	}
	if got := d.Wait(1, start); got > time.Millisecond {
		t.Errorf("delay %s with commits of 1 ms, want at most 1 ms", got)
	}
}

// Commits take 4 ms. While no group arrives during the delays, they become less frequent. Once a group
// arrives during each delay, every commit is delayed.
func TestDelayBacksOff(t *testing.T) {
	now := time.Unix(1000, 0)
	c := CommitDelay{}
	var waited []int
	for n := range 100 {
		c.Ended(2, 4*time.Millisecond, now)
		if wait := c.Wait(1, now); wait > 0 {
			if wait != time.Millisecond {
				t.Fatalf("a delay of %s after commits of 4 ms, want 1 ms", wait)
			}
			waited = append(waited, n)
			c.Waited(0)
		}
	}
	if want := []int{0, 2, 5, 10, 19, 36, 69}; len(waited) != len(want) || waited[len(waited)-1] != want[len(want)-1] {
		t.Errorf("delays at commits %v, want %v", waited, want)
	}
	c = CommitDelay{}
	for range 100 {
		c.Ended(3, time.Second, now)
		if wait := c.Wait(1, now); wait != maxDelay {
			t.Fatalf("a delay of %s, want %s", wait, maxDelay)
		}
		c.Waited(1)
	}
	if c.Wait(3, now) != 0 || c.Wait(1, now.Add(maxDelay)) != 0 {
		t.Error("got a delay although all groups are queued or the delay has elapsed")
	}
}

// Two sources submit batches. A commit takes 4 ms, after which the source pauses and submits its next batch.
// If the pauses are short, the sources must share commits. The baseline is a store without replicas, which
// does not delay commits.
func TestSourcesShareACommit(t *testing.T) {
	for _, r := range []struct {
		name          string
		pause         time.Duration
		commits, took float64 // maximum, relative to the baseline
	}{
		{"short pause", 500 * time.Microsecond, 0.55, 0.65},
		{"long pause", 3 * time.Millisecond, 1, 1.05},
	} {
		t.Run(r.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				plain, plainTook := twoSources(t, false, r.pause)
				commits, took := twoSources(t, true, r.pause)
				if float64(commits) > r.commits*float64(plain) || took.Seconds() > r.took*plainTook.Seconds() {
					t.Errorf("%d commits in %s; want at most %.2f times the %d commits and %.2f times the %s without a delay", commits, took, r.commits, plain, r.took, plainTook)
				}
				t.Logf("%d commits in %s; without delay %d in %s", commits, took, plain, plainTook)
			})
		})
	}
}

// twoSources commits 50 batches from each source and returns the number of commits and the time taken.
func twoSources(t *testing.T, replicated bool, pause time.Duration) (commits int64, took time.Duration) {
	s := openStore(t, Config{Dir: t.TempDir(), FS: vfstest.NewSlowDisk(vfs.OS), MaxBytes: 64 << 20})
	defer s.Close()
	c := testStream("s", 2)
	await.NoError(t, s.PutStream(c))
	if replicated {
		for _, g := range s.Logs() {
			g.Replicate(func() {})
		}
	}
	if _, err := s.Commit(Entry{Log: s.Logs()[0], Batch: makeBatch(t, "first")}); err != nil { // starts the first segment
		t.Fatal(err)
	}
	before, began := s.Stats().Commits, time.Now()
	done := make(chan error, 2)
	for i, g := range s.Logs() {
		go func() {
			var err error
			time.Sleep(time.Duration(i) * 2 * time.Millisecond)
			for n := 0; n < 50 && err == nil; n++ {
				_, err = s.Commit(Entry{Log: g, Batch: makeBatch(t, "x")})
				time.Sleep(pause)
			}
			done <- err
		}()
	}
	for range 2 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	return s.Stats().Commits - before, time.Since(began)
}

// A group with a Delay is written together with the next group, or when its Delay expires.
func TestGroupDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openStore(t, Config{Dir: "store", FS: vfstest.NewPowerCut(), SegmentBytes: 1 << 20, MaxBytes: 16 << 20})
		defer s.Close()
		c := metadata.DefaultStreamConfig("s")
		await.NoError(t, s.PutStream(c))
		log, begin, before := s.Log(metadata.PartitionID{Stream: "s"}), time.Now(), s.Stats().Commits
		start := func(delay time.Duration) <-chan struct{} {
			done := make(chan struct{})
			s.Submit(&Group{Delay: delay, Entries: []Entry{{Log: log, Batch: makeBatch(t, "a")}}, Done: func(*Group) { close(done) }})
			return done
		}
		check := func(done <-chan struct{}, after time.Duration, commits int64) {
			t.Helper()
			<-done
			if d, n := time.Since(begin), s.Stats().Commits-before; d != after || n != commits {
				t.Errorf("done after %s and %d commits, want %s and %d", d, n, after, commits)
			}
		}
		first, second := start(20*time.Millisecond), start(0)
		check(first, 0, 1)
		check(second, 0, 1)
		time.Sleep(15 * time.Millisecond)
		check(start(20*time.Millisecond), 35*time.Millisecond, 2) // not when the first group's delay expires
	})
}

// An idle store finds out whether its disk is still slow, and writes nothing once it is not.
func TestIdleDiskIsSampledWhileSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &vfstest.SlowDisk{FS: vfstest.NewPowerCut()}
		config := Config{Dir: "store", FS: disk, SegmentBytes: 1 << 20, MaxBytes: 8 << 20}
		s := openStore(t, config)
		defer s.Close()
		// idle stands in for Run, whose goroutines would stop the virtual time by waiting for a lock during a flush.
		idle := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(retentionInterval) {
				s.sampleSlowLanes()
				s.applyRetention()
			}
		}
		await.NoError(t, s.PutStream(metadata.DefaultStreamConfig("s")))
		disk.SetFlush(2 * time.Second)
		for range 3 {
			_, err := s.Commit(Entry{Log: s.Logs()[0], Batch: makeBatch(t, "a")})
			await.NoError(t, err)
		}
		before, began := s.Commits(), time.Now()
		for minute := range 24 * 60 { // more samples than the disk has pages
			idle(time.Minute)
			if st := s.Stats(); st.FlushSeconds < 2 || st.Full {
				t.Fatalf("after %d idle minutes, a flush takes %v s, and the disk is full: %t; want 2 s, false", minute, st.FlushSeconds, st.Full)
			}
		}
		if n := s.Commits() - before; n > int64(time.Since(began)/(30*time.Second)) {
			t.Errorf("an idle day on a slow disk took %d commits, want at most one in 30 s", n)
		}
		disk.SetFlush(0)
		idle(time.Minute)
		if got := s.Stats().FlushSeconds; got != 0 {
			t.Errorf("a minute after the disk has recovered, a flush takes %v s, want 0", got)
		}
		before = s.Commits()
		idle(time.Hour)
		if n := s.Commits() - before; n > 0 {
			t.Errorf("an idle hour on a healthy disk took %d commits, want none", n)
		}
		if got := s.Logs()[0].EndOffset() - s.Logs()[0].StartOffset(); got != 3 {
			t.Errorf("the log has %d records, want 3", got)
		}
	})
}
