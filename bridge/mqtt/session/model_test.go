package session

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// Devices connect to random gateways of a site, while one gateway at a time stops, loses power or is
// disconnected. Each device counts the changes to its session, and must always get back a session with every
// change that was saved. Its will is published if and only if it does not reconnect in time.
func TestModel(t *testing.T) {
	seeds := uint64(20)
	if testing.Short() {
		seeds = 4
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runModel(t, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

// modelDevice is a device, along with the session and wills that the test expects for it.
type modelDevice struct {
	*device
	at     *store    // the gateway that it is connected to; nil if it has disconnected
	lost   time.Time // when that gateway failed; zero if it is healthy
	broken bool      // the connection failed along with the gateway
	count  uint16    // number of changes to its session
	saved  uint16    // number of changes that can no longer be lost
	exists bool      // it has a session
	will   string    // the will of its connection
}

type model struct {
	*site
	t            *testing.T
	rng          *rand.Rand
	devices      []*modelDevice
	broken       *store   // the failed gateway; nil if all are healthy
	disconnected bool     // it is running but disconnected
	wills        int      // number of the last will
	wanted       []string // wills that must be published
	unwanted     []string // wills that must not be published
}

func runModel(t *testing.T, rng *rand.Rand) {
	m := &model{site: newSite(t, 3, 0), t: t, rng: rng}
	defer m.close()
	for i := range 5 {
		m.devices = append(m.devices, &modelDevice{device: m.device(fmt.Sprint("device-", i), 3600)})
	}
	for range 60 {
		m.step()
		time.Sleep(time.Duration(500+rng.IntN(4000)) * time.Millisecond)
	}
	m.repair()
	for _, d := range m.devices {
		m.connect(d, m.stores[rng.IntN(3)])
	}
	time.Sleep(5 * time.Minute)
	for _, w := range m.wanted {
		if !slices.Contains(m.site.wills, w) {
			t.Errorf("the will %s is missing", w)
		}
	}
	for _, w := range m.unwanted {
		if slices.Contains(m.site.wills, w) {
			t.Errorf("the will %s was published", w)
		}
	}
}

func (m *model) step() {
	d := m.devices[m.rng.IntN(len(m.devices))]
	st := m.stores[m.rng.IntN(3)]
	switch kind := m.rng.IntN(20); {
	case kind == 0 && m.broken == nil:
		m.injectFault(st)
	case kind == 1 && m.broken != nil:
		m.repair()
	case kind < 8:
		if st != m.broken {
			m.connect(d, st)
		}
	case d.at == nil || !d.lost.IsZero():
	case kind < 11: // it disconnects cleanly
		d.leave(End{})
		m.unwanted = append(m.unwanted, d.will)
		d.at, d.saved = nil, d.count
	case kind < 13: // it drops the connection
		d.leave(End{Will: true})
		m.wanted = append(m.wanted, d.will)
		d.at, d.saved = nil, d.count
	default:
		m.t.Logf("%s: %s changes its session", time.Now().Format("05.000"), d.Key)
		d.count++
		d.setReceived(d.count)
		if kind < 17 {
			if err := d.at.Save(m.t.Context(), d.Key, d.session); err != nil {
				m.t.Errorf("%s: %v", d.Key, err)
			}
			d.saved = d.count
		}
	}
}

// connect connects a device and checks the session that it gets.
func (m *model) connect(d *modelDevice, st *store) {
	wasAt, will := d.at, d.will
	m.t.Logf("%s: %s connects to %s, was connected %v, %d of %d changes are saved", time.Now().Format("05.000"), d.Key, st.gateway.Name, wasAt != nil, d.saved, d.count)
	d.CleanStart = m.rng.IntN(8) == 0
	m.wills++
	d.will = fmt.Sprintf("%s/%d", d.Key, m.wills)
	d.withWill(d.will, 0)
	if wasAt == st { // the server closes the previous connection first
		d.leave(End{Will: true, TakenOver: true})
	}
	if wasAt != nil && wasAt != m.broken && d.lost.IsZero() {
		d.saved = d.count // the previous gateway hands over the session
	}
	found := d.connect(st)
	if (found != nil) != (d.exists && !d.CleanStart) {
		m.t.Fatalf("%s on %s: got session %+v, want one: %v", d.Key, st.gateway.Name, found, d.exists && !d.CleanStart)
	}
	change := uint16(0)
	if found != nil && len(found.Received) > 0 {
		change = found.Received[0].PacketID
	}
	if found != nil && (change < d.saved || change > d.count) {
		m.t.Fatalf("%s on %s: got the session after change %d, want %d to %d", d.Key, st.gateway.Name, change, d.saved, d.count)
	}
	if found == nil {
		change = 0
	}
	if wasAt != nil {
		offline := time.Duration(0)
		if !d.lost.IsZero() {
			offline = time.Since(d.lost)
		}
		switch {
		case d.CleanStart && d.lost.IsZero(), offline > ReconnectGrace+10*time.Second:
			m.wanted = append(m.wanted, will)
		case offline < ReconnectGrace-5*time.Second:
			m.unwanted = append(m.unwanted, will)
		}
	}
	d.broken = false
	d.at, d.exists, d.lost, d.count, d.saved = st, true, time.Time{}, change, change
}

// injectFault stops a gateway, cuts its power, or disconnects it from the others.
func (m *model) injectFault(st *store) {
	const stops, crashes, isCut = 0, 1, 2
	kind := m.rng.IntN(3)
	m.broken, m.disconnected = st, kind == isCut
	m.t.Logf("%s: %s %s", time.Now().Format("05.000"), st.gateway.Name, [...]string{"stops", "crashes", "is disconnected"}[kind])
	for _, d := range m.devices {
		if d.at != st || !d.lost.IsZero() {
			continue
		}
		d.lost, d.broken = time.Now(), kind != isCut
		if kind == stops {
			d.saved = d.count
			d.leave(End{Will: true, Stopped: true})
		}
	}
	switch kind {
	case stops:
		st.stopGateway()
	case crashes:
		st.crash()
	case isCut:
		st.cut()
	}
}

// repair restarts or reconnects the failed gateway. If it was only disconnected, its client connections may
// still be open.
func (m *model) repair() {
	if m.broken == nil {
		return
	}
	m.t.Logf("%s: %s is back", time.Now().Format("05.000"), m.broken.gateway.Name)
	if m.disconnected {
		m.Heal(m.broken.gateway)
	} else {
		m.broken.start()
	}
	m.Decide()
	time.Sleep(5 * time.Second)
	for _, d := range m.devices {
		switch {
		case d.at != m.broken || d.broken:
		case d.conn.hasEnded(): // the other gateways have published its will
			m.wanted = append(m.wanted, d.will)
			d.at, d.saved = nil, d.count
			fallthrough
		default:
			d.lost = time.Time{}
		}
	}
	m.broken = nil
}
