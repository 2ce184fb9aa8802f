package drain

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"cistern/bridge/drain/devicetime"
	"cistern/bridge/record"
	"cistern/segstore/batch"
)

// devices simulates devices that write a time into their payloads, for a stream that uses it.
type devices struct {
	rng      *rand.Rand      // of its own, so that a seed has the same steps with and without devices
	behind   []time.Duration // how far the clocks of this run's devices are behind
	pointers []string        // each gateway has one of them
	payloads map[recordID][]byte
	claims   map[recordID][]int64 // the times in each payload
	// expiresAtOnce makes the broker look for expired producers after each batch. Kafka may do that at any moment.
	expiresAtOnce bool
}

const day = 24 * time.Hour

// noTime stands for a payload without a time.
const noTime = time.Duration(-1)

// clockErrors has clocks that are right, that are behind by about each limit of the broker, that were never set, and that are ahead.
var clockErrors = []time.Duration{0, 9 * time.Second, 45 * time.Second, 59 * time.Minute, 6 * time.Hour, 11 * time.Hour, 13 * time.Hour,
	30 * time.Hour, 400 * day, 50 * 365 * day, -30 * time.Second, -2 * day, noTime}

// useDeviceTimes gives a simulation that has not started yet devices with the given clocks.
func (s *simulation) useDeviceTimes(behind ...time.Duration) {
	time.Sleep(27 * 365 * day) // a bubble starts in 2000, which is the time of a clock that is not set
	d := &devices{rng: rand.New(rand.NewPCG(s.number, 5)), behind: behind, pointers: []string{"/t"},
		payloads: map[recordID][]byte{}, claims: map[recordID][]int64{}}
	s.log.devices = d
	s.broker.devices = d
}

// withRandomDevices is an option of model.
func withRandomDevices(s *simulation) {
	s.useDeviceTimes()
	d := s.log.devices
	for range 1 + d.rng.IntN(3) {
		d.behind = append(d.behind, clockErrors[d.rng.IntN(len(clockErrors))])
	}
	d.expiresAtOnce = d.rng.IntN(2) == 0
	if limits := &s.broker.brokerLimits; limits.bytes > 0 {
		limits.bytes += 100 // so that a single record still fits with its headers
	}
	if s.broker.quirks.hidesProducers() { // upstream-forgot-producer
		s.plan.images = false
	}
	if !s.plan.images && d.rng.IntN(3) == 0 { // disk-rolled-back: an image does not know a later pointer
		d.pointers = []string{"/t", "/u", ""}
	}
}

// timeFor returns Config.TimeFor for a new gateway.
func (d *devices) timeFor() func(string) string {
	if d == nil {
		return nil
	}
	pointer := d.pointers[d.rng.IntN(len(d.pointers))]
	return func(string) string { return pointer }
}

// areIgnoredBy reports whether a gateway lacks the option that others may have.
func (d *devices) areIgnoredBy(n *simGateway) bool {
	return d != nil && n.drainer.cfg.TimeFor(testPartition.Stream) == ""
}

// publish chooses the payloads of a batch of records. Often they come from one device, so that none has a recent time.
func (d *devices) publish(first recordID, records int, arrival int64) {
	if d == nil {
		return
	}
	anyClock := func() time.Duration { return d.behind[d.rng.IntN(len(d.behind))] }
	behind := anyClock()
	for i := range records {
		if d.rng.IntN(8) == 0 {
			behind = anyClock()
		}
		r := recordID{first.history, first.offset + int64(i)}
		if behind == noTime {
			continue
		}
		claims := []int64{arrival - behind.Milliseconds(), arrival - anyClock().Milliseconds()}
		d.claims[r] = claims
		d.payloads[r] = fmt.Appendf(nil, `{"t":%d,"u":%d}%s`, claims[0], claims[1], r.value())
	}
}

// payload returns the value of a record. It ends with the record's ID.
func (d *devices) payload(r recordID) []byte {
	if d == nil || d.payloads[r] == nil {
		return r.value()
	}
	return d.payloads[r]
}

// checkTimes returns what is wrong with the times of a record that has reached the broker, or "".
func (d *devices) checkTimes(r *batch.Record, stored int64) string {
	own, arrival := r.Timestamp, int64(-1)
	for _, h := range r.Headers {
		switch n, _ := strconv.ParseInt(string(h.Value), 10, 64); h.Key {
		case record.HeaderTime:
			own = n
		case record.HeaderArrival:
			arrival = n
		}
	}
	id := parseRecordID(r.Value)
	switch {
	case !bytes.Equal(r.Value, d.payload(id)):
		return fmt.Sprintf("the payload %q", r.Value)
	case arrival < 0 && own == stored, arrival == stored && own == stored:
		return ""
	case arrival != stored || d == nil:
		return fmt.Sprintf("time %d and arrival %d, want %d", own, arrival, stored)
	}
	for _, claim := range d.claims[id] {
		if own == claim && claim <= stored+devicetime.MaxAhead.Milliseconds() {
			return ""
		}
	}
	return fmt.Sprintf("time %d, want %d or a usable one of %d", own, stored, d.claims[id])
}

// publishFrom appends a batch from a device whose clock is behind by the given time, without committing it.
func (s *simulation) publishFrom(behind time.Duration) {
	d := s.log.devices
	all := d.behind
	d.behind = []time.Duration{behind}
	records, now := 1+d.rng.IntN(5), time.Now().UnixMilli()
	s.prepareRecords(records, now)
	s.log.append(s.t, records, now)
	d.behind = all
}

// trickleFrom is like publishFrom, and lets the drain send the batch.
func (s *simulation) trickleFrom(behind time.Duration) {
	s.publishFrom(behind)
	s.log.commit()
	s.settle()
}

// deliverFor is like deliver, for the requests of one gateway. It goes on for as long as the gateway sends more.
func (s *simulation) deliverFor(n *simGateway) {
	for moved := true; moved; {
		moved = false
		s.onBroker(func(*broker) {
			for _, sender := range s.busySenders() {
				for sender.gateway == n.sink && sender.deliverRequest() {
					moved = sender.deliverResponse()
				}
			}
		})
	}
}

// expired is far enough behind for the broker to forget the producer at once.
const expired = 30 * time.Hour

// deviceSteps holds the sequences in which a device's time is dangerous. Random single steps almost never form them.
var deviceSteps = []step{
	{name: "a batch is rejected after one that has made the broker forget the producer", do: (*simulation).stepRejectAfterBackdated},
	{name: "a backdated batch arrives after its gateway has crashed", do: (*simulation).stepLateBackdated},
	{name: "two gateways send a backdated batch, the previous one first", do: func(s *simulation) { s.stepRaceBackdated(true) }},
	{name: "two gateways send a backdated batch, the new one first", do: func(s *simulation) { s.stepRaceBackdated(false) }},
	{name: "a gateway crashes after a backdated batch was acknowledged", do: (*simulation).stepCrashAfterBackdated},
}

// stepDevices sometimes runs one of deviceSteps.
func (s *simulation) stepDevices() {
	if d := s.log.devices; d != nil && s.current() != nil && d.rng.IntN(12) == 0 {
		step := deviceSteps[d.rng.IntN(len(deviceSteps))]
		s.logf("%s", step.name)
		step.do(s)
	}
}

// catchUp gives the current gateway the time to drain what it has.
func (s *simulation) catchUp() {
	s.current().view.limit(-1)
	for range 8 {
		s.deliver()
		s.sleep(2 * time.Second)
	}
}

func (s *simulation) stepRejectAfterBackdated() {
	s.catchUp()
	s.trickleFrom(expired)
	s.deliver()
	s.stepExpire()
	s.trickleFrom(0)
	s.trickleFrom(0)
	s.onSender(func(*modelSender) { s.broker.busy = 1 })
	s.deliver()
}

func (s *simulation) stepLateBackdated() {
	s.catchUp()
	s.trickleFrom(expired)
	s.end(s.current(), true)
	s.startWithLimit(-1)
	s.sleep(5 * time.Second) // for the lease
	s.deliverFor(s.current())
	s.stepExpire()
	s.deliver()
}

// stepRaceBackdated has two gateways learn late that a backdated batch is committed, so that only a lease separates them.
func (s *simulation) stepRaceBackdated(isPreviousFirst bool) {
	previous := s.current()
	s.trickleFrom(expired)
	s.catchUp()
	hw := s.log.hw
	s.publishFrom(expired)
	s.stepTakeover()
	if !slices.Contains(s.gateways, previous) || s.current() == previous {
		return
	}
	both := []*simGateway{s.current(), previous}
	both[0].view.limit(hw)
	s.log.commit()
	s.sleep(QuietTime + time.Second)
	if isPreviousFirst {
		slices.Reverse(both)
	}
	for _, n := range both {
		n.view.limit(s.log.hw)
		s.sleep(4 * time.Second) // for the lease
	}
	s.deliverFor(both[0])
	s.stepExpire()
	s.deliver()
}

func (s *simulation) stepCrashAfterBackdated() {
	s.catchUp()
	s.trickleFrom(0)
	s.deliver()
	s.trickleFrom(expired)
	s.deliver()
	s.stepExpire()
	s.endAll()
	s.siteState.mu.Lock()
	s.siteState.lazy = nil
	s.siteState.mu.Unlock()
	s.startWithLimit(-1)
}
