package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
)

// newAwakeManager returns a Manager that watches for freezes. A process can't be frozen in a test, so to sleep is to freeze it.
func newAwakeManager() *Manager {
	m := &Manager{start: time.Now()}
	time.Sleep(time.Minute)
	m.setAwake(true)
	return m
}

// stayAwake lets time pass without a freeze.
func stayAwake(m *Manager, d time.Duration) {
	for range d / (MaxGap / 2) {
		time.Sleep(MaxGap / 2)
		m.setAwake(true)
	}
}

func TestIsThawing(t *testing.T) {
	for freeze, want := range map[time.Duration]bool{3 * time.Second: false, time.Minute: true} {
		synctest.Test(t, func(t *testing.T) {
			m := newAwakeManager()
			check := func(when string, want bool) {
				if got := m.IsThawing(); got != want {
					t.Errorf("%s a freeze of %v: IsThawing is %t, want %t", when, freeze, got, want)
				}
			}
			check("before", false)
			time.Sleep(freeze)
			check("immediately after", want)
			stayAwake(m, thawTime/2)
			check("shortly after", want)
			stayAwake(m, thawTime/2)
			check("long after", false)
		})
	}
}

// A lapse stays recent for as long as a device may still retransmit what it sent during it.
func TestLastLapse(t *testing.T) {
	cutOff := func(d time.Duration) func(*Manager) {
		return func(m *Manager) {
			m.SetCutOff(true)
			stayAwake(m, d)
			m.SetCutOff(false)
		}
	}
	for name, test := range map[string]struct {
		event     func(*Manager)
		recentFor time.Duration // 0 if it is no lapse
	}{
		"a hiccup":   {func(*Manager) { time.Sleep(MaxGap - 1) }, 0},
		"a freeze":   {func(*Manager) { time.Sleep(5 * time.Second) }, 5*time.Second + lapseMargin},
		"a cut":      {cutOff(30 * time.Second), 30*time.Second + lapseMargin},
		"a long cut": {cutOff(time.Hour), maxRetransmit + lapseMargin},
		"being fenced": {func(m *Manager) {
			m.noteFenced(&metadata.Image{Members: map[metadata.NodeID]metadata.Member{m.self: {Fenced: true}}})
		}, lapseMargin},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newAwakeManager()
			before := time.Now()
			test.event(m)
			if at, _ := m.LastLapse(); at.Before(before) != (test.recentFor == 0) {
				t.Errorf("%s at %v: the last lapse is at %v", name, before, at)
			}
			var recentFor time.Duration
			for _, isRecent := m.LastLapse(); isRecent; _, isRecent = m.LastLapse() {
				stayAwake(m, time.Second)
				recentFor += time.Second
			}
			if recentFor != test.recentFor {
				t.Errorf("%s is recent for %v, want %v", name, recentFor, test.recentFor)
			}
		})
	}
}
