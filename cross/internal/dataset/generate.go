package dataset

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"
)

// generatedReadings is the size of the generated set: about four hours of a small shop.
const generatedReadings = 60_000

// Generate returns a fixed set of 60,000 readings from three machine tools. They are modeled on MTConnect
// data from real machines: each machine is sampled about once a second and reports only the items that have
// changed. A few counters and positions make up most of the readings, while many items rarely change.
func Generate() *Set {
	rng := rand.New(rand.NewPCG(57, 1))
	start := time.Date(2026, time.March, 2, 8, 0, 0, 0, time.UTC)
	machines := []*machine{
		newMachine(rng, "lathe-1", start, 0.35),
		newMachine(rng, "lathe-2", start, 0.03),
		newMachine(rng, "mill-1", start, 0.2),
	}
	s := &Set{Name: "generated"}
	for len(s.Readings) < generatedReadings {
		next := slices.MinFunc(machines, func(a, b *machine) int { return a.clock.Compare(b.clock) })
		s.Readings = append(s.Readings, next.sample(rng)...)
	}
	s.Readings = s.Readings[:generatedReadings]
	return s
}

// machine alternates between cutting and standing idle.
type machine struct {
	name        string
	utilization float64 // fraction of the time that it is cutting
	items       []item

	clock   time.Time // time of the next sample
	cutting bool
}

type item struct {
	name          string
	idle, cutting float64 // probability that the item changes in a sample, in each state
	next          func() string
}

func newMachine(rng *rand.Rand, name string, start time.Time, utilization float64) *machine {
	x := axis(rng)
	y := axis(rng)
	z := axis(rng)
	m := &machine{name: name, utilization: utilization, clock: start, items: []item{
		{"total_time", 0.65, 0.65, counter(rng)},
		{"auto_time", 0, 0.6, counter(rng)},
		{"cut_time", 0, 0.5, counter(rng)},
		{"x_position", 0.01, 0.55, x},
		{"y_position", 0.01, 0.35, y},
		{"z_position", 0.01, 0.55, z},
		{"path_position", 0, 0.5, func() string { return x() + " " + y() + " " + z() }},
		{"feed_rate", 0, 0.3, gauge(rng, 0.5, 0.2, 4)},
		{"spindle_rpm", 0, 0.08, gauge(rng, 1000, 200, 0)},
		{"spindle_temp", 0.07, 0.1, gauge(rng, 26, 1, 0)},
		{"execution", 0.005, 0.02, state(rng, "READY", "ACTIVE", "STOPPED", "FEED_HOLD")},
		{"mode", 0.002, 0.005, state(rng, "AUTOMATIC", "MANUAL", "MANUAL_DATA_INPUT", "UNAVAILABLE")},
	}}
	for i := range 17 {
		m.items = append(m.items, item{fmt.Sprint("load_", i+1), 0.001, 0.005, gauge(rng, 40, 10, 0)})
	}
	return m
}

// sample returns the items that have changed and advances the machine's clock.
func (m *machine) sample(rng *rand.Rand) (changed []Reading) {
	const samplesPerPhase = 30 // on average
	if rng.IntN(samplesPerPhase) == 0 {
		m.cutting = rng.Float64() < m.utilization
	}
	for _, it := range m.items {
		probability := it.idle
		if m.cutting {
			probability = it.cutting
		}
		if rng.Float64() < probability {
			changed = append(changed, Reading{m.clock, m.name, it.name, it.next()})
		}
	}
	m.clock = m.clock.Add(time.Duration(900+rng.IntN(400)) * time.Millisecond)
	return changed
}

// counter counts seconds of operation.
func counter(rng *rand.Rand) func() string {
	n := 1_000_000 + rng.IntN(40_000_000)
	return func() string {
		n += 1 + rng.IntN(2)
		return strconv.Itoa(n)
	}
}

// axis generates a position that drifts randomly.
func axis(rng *rand.Rand) func() string {
	position := 200*rng.Float64() - 100
	return func() string {
		position += rng.NormFloat64() / 4
		return strconv.FormatFloat(position, 'f', 5, 64)
	}
}

// gauge generates normally distributed values around mean.
func gauge(rng *rand.Rand, mean, deviation float64, decimals int) func() string {
	return func() string { return strconv.FormatFloat(mean+deviation*rng.NormFloat64(), 'f', decimals, 64) }
}

func state(rng *rand.Rand, words ...string) func() string {
	return func() string { return words[rng.IntN(len(words))] }
}
