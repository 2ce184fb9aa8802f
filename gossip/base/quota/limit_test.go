package quota

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/testsize"
)

// store is the owner of a Limit. Its tests run in a synctest bubble, where a search takes no time and so
// causes no backoff.
type store struct {
	Limit
	claims map[int64]Claim // by rank
	rank   int64
	last   Shortage
}

func newStore(max, spare int64) *store {
	s := &store{claims: map[int64]Claim{}}
	s.Limit = Limit{Resource: "things", Max: max, Spare: spare, Report: func(x Shortage) { s.last = x }}
	return s
}

func (s *store) add(user, name string, size int64) bool {
	s.rank++
	c := Claim{Principal: Principal{User: user}, Name: name, Size: size, Rank: s.rank}
	c.Evict = func() { delete(s.claims, c.Rank) }
	ok := s.Admit(c, maps.Values(s.claims))
	if ok {
		s.claims[c.Rank] = c
	}
	return ok
}

func (s *store) size(user string) (sum int64) {
	for _, c := range s.claims {
		if c.Principal.User == user {
			sum += c.Size
		}
	}
	return sum
}

func (s *store) has(name string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(s.claims)), func(c Claim) bool { return c.Name == name })
}

// Whatever the principals do, the limit holds, and only the one that uses the most is rejected or loses a
// claim.
func TestOnlyTheLargestPrincipalIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		users := []string{"a", "b", "c", "d"}
		for seed := range uint64(50) {
			rng, s := rand.New(rand.NewPCG(seed, 0)), newStore(300, int64(seed%2)*20)
			for range 200 {
				user, size := users[min(rng.IntN(4), rng.IntN(4))], 1+rng.Int64N(20)
				before := map[string]int64{user: size}
				for _, u := range users {
					before[u] += s.size(u)
				}
				s.add(user, fmt.Sprint(users[rng.IntN(2)], rng.IntN(30)), size)
				most, total := slices.Max(slices.Collect(maps.Values(before))), int64(0)
				for _, u := range users {
					total += s.size(u)
					if s.size(u) < before[u] && (before[u] != most || s.last.Principal.User != u) {
						t.Fatalf("seed %d: %s was rejected or evicted with usage %v, reported %+v", seed, u, before, s.last)
					}
				}
				if total > s.Max {
					t.Fatalf("seed %d: %d are held, want at most %d", seed, total, s.Max)
				}
			}
		}
	})
}

// One application and 50 devices share a user. The application's names have a common prefix, so it is the one
// that is limited.
func TestLargestGroupOfAPrincipal(t *testing.T) {
	testsize.SkipIfShort(t)
	for prefix, name := range map[string]func(int) string{
		"line/7/": func(i int) string { return fmt.Sprint("line/7/", 1700000000+i) },
		"mqtt_":   func(i int) string { return fmt.Sprintf("mqtt_%08x", uint32(i)*2654435761) },
		"valve-1": func(int) string { return "valve-1" },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newStore(500, 10)
			for i := range 1000 {
				s.add("all", name(i), 1)
				if device := fmt.Sprint("valve-1", i); i%20 == 0 && !s.add("all", device, 1) {
					t.Fatalf("%s: %s was rejected", prefix, device)
				}
			}
			for i := 0; i < 1000; i += 20 {
				if device := fmt.Sprint("valve-1", i); !s.has(device) {
					t.Fatalf("%s: %s was evicted", prefix, device)
				}
			}
			if want := (Shortage{"things", Principal{User: "all"}, prefix}); s.last != want || !s.has(name(0)) {
				t.Errorf("reported %+v, want %+v; the oldest claim is kept: %v", s.last, want, s.has(name(0)))
			}
		})
	}
}

// A flood does not cause a search for every rejection, and other principals are not affected by the backoff.
func TestRejectionIsRepeatedWithoutASearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, searches := Limit{Max: 2}, 0
		greedy := Claim{Principal: Principal{User: "greedy"}, Size: 1, Evict: func() {}}
		held := func(yield func(Claim) bool) {
			searches++
			time.Sleep(time.Millisecond) // simulate the duration of a search
			slices.Values([]Claim{greedy, greedy})(yield)
		}
		for range 100 {
			if l.Admit(greedy, held) {
				t.Fatal("the largest principal was admitted")
			}
		}
		if ok := l.Admit(Claim{Principal: Principal{User: "other"}, Size: 1}, held); !ok || searches != 2 {
			t.Errorf("another principal was admitted: %v, after %d searches; want true, 2", ok, searches)
		}
	})
}

func TestPrincipalFor(t *testing.T) {
	at := func(user, address string) Principal { return PrincipalFor(user, netip.MustParseAddr(address)) }
	if at("", "2001:db8::1") != at("", "2001:db8::2") || at("", "::ffff:10.0.0.1") != at("", "10.0.0.1") || at("a", "10.0.0.1") != at("a", "10.0.0.2") {
		t.Error("one network or one user counts as two principals")
	}
	if at("", "10.0.0.1") == at("", "10.0.0.2") || at("10.0.0.1", "10.0.0.2") == at("", "10.0.0.1") {
		t.Error("two addresses, or an address and a user, count as one principal")
	}
}
