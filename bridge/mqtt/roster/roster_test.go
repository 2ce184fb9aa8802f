package roster

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/quota"
)

var (
	lost    = End{Reason: "lost"}
	goodbye = End{Reason: "goodbye", Expected: true}
)

const (
	step = 5 * time.Second
	day  = 24 * time.Hour
)

// site runs the rosters of the gateways a, b and c as the agent does.
type site struct {
	t        *testing.T
	rosters  map[string]*Roster // of the running gateways
	a, b, c  *Roster
	received map[*Roster]int64
}

func inSite(t *testing.T, name string, test func(s *site)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := &site{t: t, rosters: map[string]*Roster{}, received: map[*Roster]int64{}}
			s.a, s.b, s.c = s.start("a"), s.start("b"), s.start("c")
			test(s)
		})
	})
}

// start starts or restarts a gateway. No two have the same time scale.
func (s *site) start(name string) *Roster {
	time.Sleep(time.Second)
	s.rosters[name] = New(name)
	return s.rosters[name]
}

// pass lets time pass, with an exchange after each step. Long times take longer steps.
func (s *site) pass(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		time.Sleep(min(max(step, d/20), time.Until(end)))
		s.exchange()
	}
}

func (s *site) exchange() {
	for _, r := range s.rosters {
		r.SetRunning(func(name string) bool { return s.rosters[name] != nil })
		for name, other := range s.rosters {
			if other == r {
				continue
			}
			known := r.Known(name)
			var snapshot Snapshot
			b, err := json.Marshal(other.Snapshot(known))
			if err != nil || json.Unmarshal(b, &snapshot) != nil {
				s.t.Fatalf("a snapshot does not survive JSON: %v", err)
			}
			r.Merge(name, known, snapshot)
		}
		r.Poll(s.received[r])
	}
}

// sensor connects a client that publishes to a topic of its own. All clients have the same address.
func sensor(r *Roster, id string) *Entry { return publisher(r, id, id) }

func publisher(r *Roster, id, topic string) *Entry {
	e := subscriber(r, id)
	r.Publish(e, []byte(topic))
	return e
}

func subscriber(r *Roster, id string) *Entry {
	return r.Connect(Client{ID: id, Address: "10.0.0.1", Principal: quota.Principal{Address: "10.0.0.1"}, KeepAlive: time.Minute})
}

// wantMissing checks the missing clients on every gateway.
func (s *site) wantMissing(want ...string) {
	s.t.Helper()
	for name, r := range s.rosters {
		var got []string
		_, all := r.Missing(100)
		for _, d := range all {
			got = append(got, d.Client)
		}
		if !slices.Equal(got, want) {
			s.t.Fatalf("gateway %s misses %q, want %q", name, got, want)
		}
	}
}

// wantOffline checks the offline clients on every gateway. Each is described as "ID: absence, reason".
func (s *site) wantOffline(want ...string) {
	s.t.Helper()
	for name, r := range s.rosters {
		var got []string
		for _, d := range r.Offline() {
			got = append(got, fmt.Sprintf("%s: %s, %s", d.Client, d.Absence, d.LastDisconnect.Reason))
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			s.t.Fatalf("gateway %s lists %q, want %q", name, got, want)
		}
	}
}

func TestDeadDevice(t *testing.T) {
	die := func(s *site) {
		e := sensor(s.a, "press")
		s.pass(time.Hour)
		s.a.Disconnect(e, End{Reason: "timeout", Silence: 90 * time.Second})
		since := time.Now().Add(-90 * time.Second)
		s.pass(step)
		s.wantOffline("press: unexpected, timeout")
		s.wantMissing()
		s.pass(20 * time.Second)
		s.wantMissing("press")
		if d := s.c.Offline()[0]; !d.Seen.Equal(since) || d.LastGateway != "a" {
			s.t.Fatalf("offline since %s at %q, want %s at a", d.Seen, d.LastGateway, since)
		}
	}
	inSite(t, "reconnects to another gateway", func(s *site) {
		die(s)
		e := sensor(s.b, "press")
		s.pass(step)
		s.wantOffline()
		if got := s.b.Describe(e).LastDisconnect.Reason; got != "timeout" {
			s.t.Errorf("the last disconnect is %q, want timeout", got)
		}
	})
	inSite(t, "crashes again right after it reconnects", func(s *site) {
		die(s)
		s.b.Disconnect(sensor(s.b, "press"), lost)
		s.pass(time.Minute)
		s.wantMissing("press")
	})
	inSite(t, "ages out", func(s *site) {
		die(s)
		s.pass(6 * day)
		s.wantMissing("press")
		s.pass(day)
		s.wantOffline()
	})
	inSite(t, "is dismissed until it dies again", func(s *site) {
		die(s)
		s.b.Dismiss()
		s.pass(2 * step)
		s.wantOffline("press: expected, timeout")
		die(s)
	})
	inSite(t, "is forgotten", func(s *site) {
		die(s)
		if !s.b.Forget("press") || s.b.Forget("press") {
			s.t.Error("Forget must find the client exactly once")
		}
		s.pass(time.Minute)
		s.wantOffline()
		s.wantMissing()
	})
	inSite(t, "outlasts a rolling restart", func(s *site) {
		die(s)
		for _, name := range []string{"a", "b", "c"} {
			s.start(name)
			s.pass(step)
		}
		s.wantMissing("press")
	})
	inSite(t, "is not replaced by a test message or by another device", func(s *site) {
		die(s)
		s.a.Disconnect(publisher(s.a, "auto-1", "press"), goodbye)
		sensor(s.a, "press-2")
		s.pass(time.Minute)
		s.wantMissing("press")
	})
}

func TestNoFalseAlarm(t *testing.T) {
	stay := func(s *site, e *Entry, d time.Duration, how End) {
		s.pass(d)
		s.a.Disconnect(e, how)
	}
	for name, scenario := range map[string]func(s *site){
		"new site":                  func(*site) {},
		"goodbye":                   func(s *site) { stay(s, sensor(s.a, "app"), time.Hour, goodbye) },
		"script without DISCONNECT": func(s *site) { stay(s, sensor(s.a, "cron"), time.Second, lost) },
		"closed browser tab":        func(s *site) { stay(s, subscriber(s.a, "mqttjs_1f"), time.Hour, lost) },
		"interrupted mosquitto_pub": func(s *site) {
			stay(s, sensor(s.a, "auto-1f"), time.Hour, End{Reason: "lost", Messages: 1})
		},
		"a script with a random ID that lingers": func(s *site) {
			stay(s, sensor(s.a, "job-7f3a9c"), 10*time.Second, End{Reason: "lost", Messages: 1})
		},
		"a short experiment": func(s *site) { stay(s, sensor(s.a, "auto-2e"), 30*time.Second, lost) },
		"commands typed by hand": func(s *site) {
			for _, seconds := range []time.Duration{8, 20, 11, 12, 60, 7, 15} {
				s.pass(seconds * time.Second)
				stay(s, sensor(s.a, "test"), 0, goodbye)
			}
		},
		"failover, and the stale connection times out later": func(s *site) {
			stale := sensor(s.a, "press")
			s.pass(time.Hour)
			sensor(s.b, "press")
			stay(s, stale, 90*time.Second, End{Reason: "timeout", Silence: 90 * time.Second})
		},
		"its ID is briefly used at another gateway": func(s *site) {
			sensor(s.a, "press")
			s.pass(time.Hour)
			e := sensor(s.b, "press")
			s.pass(time.Minute)
			s.b.Disconnect(e, lost)
		},
		"a new random ID for each connection": func(s *site) {
			stay(s, publisher(s.a, "ESP8266Client-1f", "temp"), time.Hour, lost)
			s.pass(step)
			publisher(s.b, "ESP8266Client-c7", "temp")
		},
		"a new user": func(s *site) {
			stay(s, subscriber(s.a, "valve"), time.Hour, lost)
			s.pass(step)
			s.a.Connect(Client{ID: "valve", User: "valve", Address: "10.0.0.1"})
		},
		"the gateways were cut off from each other": func(s *site) {
			sensor(s.a, "press")
			s.pass(time.Hour)
			s.b.SetRunning(func(string) bool { return false })
		},
	} {
		inSite(t, name, func(s *site) {
			scenario(s)
			for range 30 {
				s.pass(step)
				s.wantMissing()
			}
			s.pass(day)
			s.wantMissing()
		})
	}
}

func TestDevicesOfALostGateway(t *testing.T) {
	for reason, lose := range map[string]func(s *site){
		"went down": func(s *site) { delete(s.rosters, "a") },
		"restarted": func(s *site) { s.start("a") },
	} {
		inSite(t, reason, func(s *site) {
			sensor(s.a, "moves")
			sensor(s.a, "stays")
			s.pass(time.Hour)
			lose(s)
			s.pass(90 * time.Second) // until their keep-alive tells them
			s.wantMissing()
			sensor(s.b, "moves")
			s.pass(time.Minute)
			s.wantOffline("stays: unexpected, a " + reason)
			s.wantMissing("stays")
		})
	}
}

// A device moves away from a frozen gateway, and later says goodbye. Only then does the first gateway see its connection end.
func TestLateEndOfAnOldConnection(t *testing.T) {
	inSite(t, "frozen", func(s *site) {
		old := sensor(s.a, "press")
		s.pass(time.Hour)
		delete(s.rosters, "a")
		moved := sensor(s.b, "press")
		s.pass(10 * time.Second)
		s.b.Disconnect(moved, End{Reason: "clean disconnect", Expected: true})
		s.pass(10 * time.Second)
		s.a.Disconnect(old, End{Reason: "connection lost"})
		s.rosters["a"] = s.a
		s.pass(time.Minute)
		s.wantMissing()
		s.wantOffline("press: expected, clean disconnect")
	})
}

func TestSleepingDevice(t *testing.T) {
	for _, how := range []End{goodbye, lost} {
		inSite(t, how.Reason, func(s *site) {
			for i := range 12 {
				r := []*Roster{s.a, s.b, s.c}[i%3]
				e := sensor(r, "meter")
				time.Sleep(time.Second)
				r.Disconnect(e, how)
				s.pass(10*time.Minute + time.Duration(i)*time.Second)
				if i == 8 { // it misses a turn
					s.pass(10 * time.Minute)
				}
				s.wantMissing()
			}
			s.wantOffline("meter: expected, " + how.Reason)
			s.pass(21 * time.Minute)
			s.wantMissing("meter")
		})
	}
}

// A flood of client IDs, even from the devices' own address, evicts none of them.
func TestChurn(t *testing.T) {
	for name, visit := range map[string]func(r *Roster){
		"mosquitto_pub": func(r *Roster) { r.Disconnect(sensor(r, fmt.Sprint("auto-", rand.Uint64())), goodbye) },
		"random IDs":    func(r *Roster) { r.Disconnect(sensor(r, fmt.Sprintf("%x", rand.Uint64())), lost) },
		"long IDs with wills": func(r *Roster) {
			c := Client{ID: fmt.Sprintf("%x", rand.Uint64()), User: strings.Repeat("u", 1024), Principal: quota.Principal{Address: "10.0.0.1"}, HasWill: true}
			r.Disconnect(r.Connect(c), lost)
		},
		"many addresses": func(r *Roster) {
			id := fmt.Sprintf("%x", rand.Uint64())
			r.Disconnect(r.Connect(Client{ID: id, Principal: quota.Principal{Address: id}}), lost)
		},
	} {
		inSite(t, name, func(s *site) {
			old := sensor(s.a, "old")
			s.pass(time.Hour)
			young := sensor(s.a, "young")
			s.pass(step)
			s.a.Disconnect(old, lost)
			s.a.Disconnect(young, lost)
			for range 3 {
				time.Sleep(time.Second)
				for range 1000 {
					visit(s.a)
					if n := len(s.a.entries); n > int(poolSizes[newcomers])+trimEvery+1 {
						s.t.Fatalf("the roster has %d entries", n)
					}
				}
				s.pass(step)
			}
			for name, r := range s.rosters {
				for _, id := range []string{"old", "young"} {
					if !slices.ContainsFunc(r.Offline(), func(d status.Device) bool { return d.Client == id }) {
						s.t.Errorf("gateway %s has evicted %s", name, id)
					}
				}
				if n := len(r.entries); n > int(poolSizes[newcomers])+1 {
					s.t.Errorf("gateway %s has %d entries", name, n)
				}
			}
		})
	}
}

func TestEstablishedClientsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New("a")
		all := []*Entry{sensor(r, "press")}
		time.Sleep(time.Second)
		for range 2 * poolSizes[established] {
			all = append(all, sensor(r, fmt.Sprintf("%x", rand.Uint64())))
		}
		time.Sleep(establishedAfter)
		for _, e := range all {
			r.Disconnect(e, lost)
		}
		r.Poll(0)
		if n, kept := len(r.entries), r.entries[key{id: "press"}] != nil; n != int(poolSizes[established]) || !kept {
			t.Errorf("got %d entries, and the device is kept: %t", n, kept)
		}
	})
}

func TestUnchangedRostersAreNotSentAgain(t *testing.T) {
	inSite(t, "site", func(s *site) {
		sensor(s.a, "press")
		e := sensor(s.b, "valve")
		s.pass(time.Minute)
		s.b.Disconnect(e, lost)
		s.pass(3 * step)
		if got := s.a.Snapshot(s.b.Known("a")); len(got.Entries) > 0 {
			s.t.Errorf("got %d entries again", len(got.Entries))
		}
	})
}

// send makes a gateway receive n messages, each after a pause.
func (s *site) send(r *Roster, n int, pause time.Duration) {
	for range n {
		s.pass(pause)
		s.received[r]++
	}
	s.pass(2 * step)
}

func (s *site) wantSilent(after time.Duration, want bool) {
	s.t.Helper()
	s.pass(after)
	for name, r := range s.rosters {
		if length, usual, got := r.Silence(); got != want {
			s.t.Fatalf("gateway %s: silent is %t after %s, with a usual pause of %s", name, got, length, usual)
		}
	}
}

func TestSilence(t *testing.T) {
	inSite(t, "a few test messages", func(s *site) {
		s.wantSilent(day, false)
		s.send(s.a, 15, 10*time.Second)
		s.wantSilent(day, false)
	})
	inSite(t, "sensors hang", func(s *site) {
		sensor(s.a, "press")
		s.send(s.a, 12, step)
		s.wantSilent(30*time.Second, false)
		s.wantSilent(time.Minute, true)
		s.wantSilent(30*day, true)
		s.send(s.a, 1, step)
		s.wantSilent(0, false)
		s.send(s.a, 3, step)
		s.wantSilent(2*time.Minute, true) // one outage is no habit
		for _, r := range s.rosters {
			r.Dismiss()
		}
		s.wantSilent(day, false)
	})
	inSite(t, "the traffic moves to another gateway", func(s *site) {
		s.send(s.a, 40, step)
		s.send(s.b, 40, step)
		s.wantSilent(0, false)
	})
	inSite(t, "a cron job stops", func(s *site) {
		s.send(s.a, 30, 10*time.Minute)
		s.wantSilent(25*time.Minute, false)
		s.wantSilent(10*time.Minute, true)
	})
	inSite(t, "nights become usual", func(s *site) {
		for night := range 3 {
			s.send(s.a, 40, step)
			s.wantSilent(14*time.Hour, night < 2)
		}
		s.wantSilent(2*time.Hour, true)
	})
}

// An attempt that the client abandoned does not hide why it had to reconnect.
func TestReasonSurvivesAnAbandonedAttempt(t *testing.T) {
	r := New("a")
	r.Disconnect(sensor(r, "press"), lost)
	r.Disconnect(r.Connect(Client{ID: "press"}), End{Reason: "taken over", TakenOver: true})
	if got := r.Describe(r.Connect(Client{ID: "press"})).LastDisconnect.Reason; got != lost.Reason {
		t.Errorf("got the reason %q, want %q", got, lost.Reason)
	}
}

func TestTopicsOfAClient(t *testing.T) {
	r := New("a")
	e := publisher(r, "press", strings.Repeat("x", maxTopicBytes+1))
	for _, topic := range strings.Fields("a b a c d e f g h i") {
		r.Publish(e, []byte(topic))
	}
	if got, want := strings.Join(r.Describe(e).Topics, " "), "a b c d e f g h"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	r.Disconnect(e, lost)
	e = publisher(r, "press", "c")
	r.Publish(e, []byte("new"))
	if d, want := r.Describe(e), "c new a b d e f g"; strings.Join(d.Topics, " ") != want || !d.MoreTopics {
		t.Errorf("after a reconnect: got %q and more: %t, want %q and more", d.Topics, d.MoreTopics, want)
	}
}

// Each topic has the fingerprint of its last message, also after a reconnect and on another gateway.
func TestFingerprints(t *testing.T) {
	r := New("a")
	at := time.UnixMilli(1.8e12).UTC()
	for _, connection := range [][]string{{"a=1", "b=2", "c=3"}, {"b=4", "d=5", "b=6"}} {
		e := r.Connect(Client{ID: "press", HasWill: true})
		for _, message := range connection {
			r.Publish(e, []byte(message[:1]))
			e.SetFingerprint([]byte(message[:1]), []byte(message[2:]), at)
		}
		r.Disconnect(e, lost)
	}
	var want []status.Fingerprint
	for _, message := range []string{"b=6", "d=5", "a=1", "c=3"} {
		want = append(want, status.Fingerprint{Topic: message[:1], Time: at, Checksum: status.Checksum([]byte(message[2:]))})
	}
	text, err := json.Marshal(r.Snapshot(Version{}))
	await.NoError(t, err)
	var s Snapshot
	await.NoError(t, json.Unmarshal(text, &s))
	other := New("b")
	other.Merge("a", Version{}, s)
	if diff := cmp.Diff(want, other.Offline()[0].Fingerprints); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}

func TestLastMessage(t *testing.T) {
	// send publishes after each pause.
	send := func(s *site, e *Entry, pauses ...time.Duration) {
		for _, pause := range pauses {
			s.pass(pause)
			s.a.Publish(e, []byte("press"))
		}
	}
	wantSilent := func(s *site, e *Entry, after time.Duration, want bool) {
		s.t.Helper()
		s.pass(after)
		if d := s.a.Describe(e); d.Silent != want {
			s.t.Fatalf("silent is %t after %s", d.Silent, time.Since(d.Published))
		}
	}
	inSite(t, "a sensor only pings", func(s *site) {
		e := sensor(s.a, "press")
		send(s, e, step, step, step)
		last := time.Now()
		wantSilent(s, e, 50*time.Second, false)
		wantSilent(s, e, 20*time.Second, true)
		s.a.Disconnect(e, lost)
		e = subscriber(s.a, "press")
		wantSilent(s, e, step, false)
		wantSilent(s, e, time.Minute, true)
		if d := s.a.Describe(e); !d.Published.Equal(last) || d.PublishedStale {
			s.t.Errorf("got the last message at %s, stale: %t; want %s", d.Published, d.PublishedStale, last)
		}
		send(s, e, 0)
		wantSilent(s, e, 0, false)
	})
	inSite(t, "irregular clients are not silent", func(s *site) {
		valve, once, door := subscriber(s.a, "valve"), sensor(s.a, "once"), sensor(s.a, "door")
		send(s, door, step, 14*time.Hour, step, step)
		for _, e := range []*Entry{valve, once, door} {
			wantSilent(s, e, 12*time.Hour, false)
		}
	})
	inSite(t, "its gateway dies", func(s *site) {
		send(s, sensor(s.a, "press"), time.Hour, step)
		last := time.Now()
		s.pass(2 * time.Minute)
		delete(s.rosters, "a")
		s.pass(step)
		if d := s.b.Offline()[0]; !d.Published.Equal(last) || !d.PublishedStale || len(d.Topics) != 1 {
			s.t.Errorf("got %+v, want a topic, and a stale last message at %s", d, last)
		}
	})
}
