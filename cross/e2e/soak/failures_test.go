//go:build e2e && verify

package soak

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"cistern/cross/internal/rig"
)

// failure is something that goes wrong for a while.
type failure struct {
	text    string // contains %s for the victim's name, if there is one
	longest time.Duration
	victims func(*site) []*rig.Gateway // nil if it affects no single gateway
	begin   func(s *site, victim *rig.Gateway) (end func())
}

func anyGateway(s *site) []*rig.Gateway { return s.Gateways }

// restartable leaves out the first gateway, whose process runs for the whole test.
func restartable(s *site) []*rig.Gateway { return s.Gateways[1:] }

var failures = []failure{
	{"%s is killed", 30 * time.Second, restartable, func(s *site, g *rig.Gateway) func() {
		g.Kill()
		return func() { s.start(g) }
	}},
	{"%s is stopped", 30 * time.Second, restartable, func(s *site, g *rig.Gateway) func() {
		must(s.t, g.Terminate())
		return func() { s.start(g) }
	}},
	{"%s loses its disk", 30 * time.Second, restartable, func(s *site, g *rig.Gateway) func() {
		must(s.t, s.Erase(g))
		return func() { s.start(g) }
	}},
	// This ends before the devices' keep-alive does. A device that gave up would have an unacknowledged message in the socket of
	// this gateway, which may be stored after the device's later ones.
	{"%s hangs", keepAlive / 2, anyGateway, func(s *site, g *rig.Gateway) func() {
		must(s.t, syscall.Kill(g.Process().PID(), syscall.SIGSTOP))
		return func() { must(s.t, syscall.Kill(g.Process().PID(), syscall.SIGCONT)) }
	}},
	{"the uplink is down", 90 * time.Second, nil, func(s *site, _ *rig.Gateway) func() {
		s.Uplink.Cut()
		return func() { s.Uplink.Restore(s.kafkaTLS) }
	}},
	{"the uplink is silent", time.Minute, nil, func(s *site, _ *rig.Gateway) func() {
		return s.Uplink.Hold()
	}},
	{"Kafka is stopped", 10 * time.Second, nil, func(s *site, _ *rig.Gateway) func() {
		must(s.t, s.kafka.Stop())
		return func() { must(s.t, s.kafka.Start(s.t.Context())) }
	}},
}

// shuffledFailures returns each failure once, so that even a short run has all of them.
func shuffledFailures(random *rand.Rand) []failure {
	all := slices.Clone(failures)
	random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// cause returns a description of the failure once it has ended.
func (f failure) cause(s *site, random *rand.Rand) string {
	text := f.text
	var victim *rig.Gateway
	if f.victims != nil {
		victims := f.victims(s)
		victim = victims[random.IntN(len(victims))]
		text = fmt.Sprintf(f.text, victim.Name)
	}
	lasts := time.Duration(random.Int64N(int64(f.longest)))
	end := f.begin(s, victim)
	time.Sleep(lasts)
	end()
	return fmt.Sprintf("%s for %s", text, lasts.Round(100*time.Millisecond))
}
