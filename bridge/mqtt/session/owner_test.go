package session

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/segstore/table"
	"cistern/segstore/table/tabletest"
)

// Open rejects another user with the same session key on every gateway, whether the owner is connected or
// offline.
func TestOtherUserIsRejected(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		d := s.device("valve", 3600)
		adam := Owner{User: "adam", Certified: true}
		d.Owner = adam
		d.connect(s.stores[0])
		try := func(st *store, clean bool) error {
			time.Sleep(time.Second)
			_, err := st.Open(t.Context(), &Client{Key: "valve", Owner: Owner{User: "eve"}, CleanStart: clean, Expiry: 3600, TakenOver: func(bool) {}, MayUseSession: func(u KeyUse) bool { return u.User == "eve" }})
			return err
		}
		for _, state := range []string{"connected", "away"} {
			for i, st := range s.stores {
				var owner *OwnerError
				if err := try(st, i%2 == 0); !errors.As(err, &owner) || owner.Owner != adam {
					t.Errorf("%s, gateway %d: got %v, want an OwnerError for adam", state, i+1, err)
				}
			}
			d.leave(End{})
		}
		d.Expiry = 0
		d.connect(s.stores[1])
		d.leave(End{})
		if err := try(s.stores[2], false); err != nil {
			t.Errorf("after the session ended: %v", err)
		}
	})
}

// Two devices with the same client ID connect to different gateways. Each keeps the ID for a second. A device
// that merely moves does not have to wait.
func TestSharedClientIDIsThrottled(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		connect := func(d *device, at int, waits bool) {
			t.Helper()
			time.Sleep(100 * time.Millisecond)
			began := time.Now()
			d.connect(s.stores[at])
			if got := time.Since(began); got >= TakeoverDelay/2 != waits {
				t.Errorf("gateway %d: connected after %s, want a delay: %v", at+1, got, waits)
			}
		}
		a, b := s.device("valve", 3600), s.device("valve", 3600)
		a.connect(s.stores[0])
		connect(b, 1, false)
		connect(a, 0, true)
		connect(b, 1, true)
		b.leave(End{})
		connect(b, 2, false)
	})
}

// Config.Expiry expires MQTT 3 sessions, even across a restart. MQTT 5 sessions have their own expiry.
func TestMQTT3Expiry(t *testing.T) {
	inGateway(t, 0, func(t *testing.T, s *site) {
		st := s.stores[0]
		old, own := s.device("old", Forever), s.device("own", Forever-1)
		for _, d := range []*device{old, own} {
			d.connect(st)
			d.leave(End{})
		}
		st.end()
		s.configure = func(c *Config) { c.Expiry = time.Minute }
		st.start()
		for _, want := range []int{2, 1} {
			time.Sleep(50 * time.Second)
			if offline, expired := st.Count(); offline != want || expired != 2-want {
				t.Errorf("got %d sessions and %d expired ones, want %d and %d", offline, expired, want, 2-want)
			}
		}
		if old.connect(st) != nil || own.connect(st) == nil {
			t.Error("the wrong session expired")
		}
	})
}

// Forget ends a session from any gateway, whether its client is offline or connected to another one. The will
// is discarded.
func TestForget(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		for _, offline := range []bool{true, false} {
			d := s.device("valve", 3600).withWill("gone", 30)
			d.connect(s.stores[0])
			d.subscribe("a")
			if offline {
				d.leave(End{Will: true})
			}
			time.Sleep(time.Second)
			if err := s.stores[1].Forget(t.Context(), "valve"); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			if err := s.stores[2].Forget(t.Context(), "valve"); !errors.Is(err, ErrUnknownClient) {
				t.Errorf("the second time: got %v, want ErrUnknownClient", err)
			}
			if !d.conn.hasEnded() || d.connect(s.stores[0]) != nil {
				t.Errorf("offline %v: the connection or the session has not ended", offline)
			}
			d.leave(End{})
		}
		s.wantWills()
	})
}

// runOwners returns one store for each gateway of a new site, with only the table of ID owners.
func runOwners(t *testing.T, gateways int) (*tabletest.Site, []*Durable) {
	s := tabletest.New(t, gateways, table.Config{Name: "client-ids"})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	var stores []*Durable
	for _, g := range s.Gateways {
		d := New(Config{IDOwners: g.Table})
		running.Go(func() { d.maintainOwners(ctx) })
		running.Go(func() { d.followOwners(ctx) })
		stores = append(stores, d)
	}
	t.Cleanup(func() {
		cancel()
		running.Wait()
		s.Close()
	})
	return s, stores
}

// All gateways know the first user of a client ID. That user remains the owner while it uses the ID, at the
// cost of few writes, and eventually expires.
func TestIDOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stores := runOwners(t, 2)
		a, b := stores[0], stores[1]
		for _, step := range []struct {
			after                time.Duration
			user, replaces, want string // user is "" for no claim
			writes               int64  // cumulative
		}{
			{0, "adam", "", "adam", 1},
			{0, "eve", "", "adam", 1},
			{0, "eve", "bob", "adam", 1},
			{time.Minute, "adam", "", "adam", 1},
			{regularAfter, "adam", "", "adam", 2},
			{casualOwnerTTL, "adam", "", "adam", 2},
			{renewAfter, "adam", "", "adam", 3},
			{regularOwnerTTL - time.Hour, "eve", "", "adam", 3},
			{0, "eve", "adam", "eve", 4},
			{casualOwnerTTL, "", "", "", 5},
		} {
			a.observe(a.observe(0) + ms(step.after))
			b.observe(a.observe(0))
			a.expireOwners(t.Context())
			b.expireOwners(t.Context())
			if step.user != "" {
				a.ClaimID("valve", Owner{User: step.user}, step.replaces)
			}
			time.Sleep(time.Second)
			got, _ := b.IDOwner("valve")
			if writes := s.Gateways[0].Store.Log(s.Partition()).EndOffset(); got.User != step.want || writes != step.writes {
				t.Errorf("%+v: got %q after %d writes", step, got.User, writes)
			}
		}
	})
}

// A partitioned gateway does not know that an ID has gained an owner. Its own claim must not replace that
// owner later.
func TestLateClaimLoses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stores := runOwners(t, 3)
		stores[0].ClaimID("first", Owner{User: "adam"}, "") // creates the table
		time.Sleep(time.Second)
		late := slices.IndexFunc(s.Gateways, func(g *tabletest.Gateway) bool { return !g.Table.Leads() })
		s.Stop(s.Gateways[late])
		s.Decide()
		stores[(late+1)%3].ClaimID("valve", Owner{User: "adam"}, "")
		time.Sleep(time.Second)
		s.Start(s.Gateways[late])
		s.Cut(s.Gateways[late])
		d := New(Config{IDOwners: s.Gateways[late].Table})
		d.ClaimID("valve", Owner{User: "eve"}, "")
		var writing sync.WaitGroup
		writing.Go(func() {
			for d.writeOwners(t.Context()) {
			}
		})
		time.Sleep(time.Second)
		s.Heal(s.Gateways[late])
		s.Decide()
		writing.Wait()
		for _, d := range []*Durable{d, stores[(late+1)%3]} {
			if o, _ := d.IDOwner("valve"); o.User != "adam" {
				t.Errorf("got owner %q, want adam", o.User)
			}
		}
	})
}

// Two users connect with the same client ID at the same moment, on two gateways, one of which is partitioned.
// Both keep their sessions, and session keys never leak out of the package.
func TestOneClientIDAtTwoGateways(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		s.device("first", 0).withWill("", 0).connect(s.stores[0]) // creates the table
		time.Sleep(time.Second)
		s.stores[1].cut()
		var subscribing sync.WaitGroup
		var devices []*device
		for i, user := range []string{"adam", "eve"} {
			d := s.device(Key("valve", user), 3600)
			d.User = user
			d.CleanStart = true // a gateway that is cut off resumes no sessions
			d.connect(s.stores[i])
			subscribing.Go(func() { d.subscribe(user + "/set") })
			devices = append(devices, d)
		}
		time.Sleep(time.Second)
		s.stores[1].heal()
		subscribing.Wait()
		time.Sleep(time.Minute)
		if devices[0].conn.hasEnded() || devices[1].conn.hasEnded() {
			t.Error("a connection was closed")
		}
		devices[1].leave(End{})
		time.Sleep(time.Second)

		st := s.stores[2]
		stored, err := st.Stored(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for x := range stored {
			got = append(got, x.Client+" "+x.Owner.User+" "+x.State.Subscriptions[0].Filter)
		}
		if want := []string{"valve adam adam/set", "valve eve eve/set"}; !slices.Equal(got, want) {
			t.Errorf("got sessions %q, want %q", got, want)
		}
		want := []KeyUse{{devices[0].Key, devices[0].Owner, true}, {devices[1].Key, devices[1].Owner, false}}
		if uses, _ := st.Keys(t.Context(), "valve"); !slices.Equal(uses, want) {
			t.Errorf("got keys %+v, want %+v", uses, want)
		}
		if offline := slices.Collect(st.OfflineClients()); len(offline) != 1 || offline[0].Client != "valve" {
			t.Errorf("got %+v, want one offline client with the plain ID", offline)
		}
		if o, _ := st.IDOwner("valve"); o.User != "adam" {
			t.Errorf("without a registered owner: got %q, want a user with a session", o.User)
		}
		if st.hasExpired("valve", idOwner{Owner: Owner{User: "eve"}}, never) {
			t.Error("an owner with a session expired")
		}

		if err := st.Forget(t.Context(), "valve"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(tombstoneTTL + time.Minute)
		for i, st := range s.stores {
			if keys := st.keys.lookup("valve"); len(keys) > 1 {
				t.Errorf("after Forget, gateway %d still has the keys %q", i+1, keys)
			}
		}
	})
}
