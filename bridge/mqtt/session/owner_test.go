package session

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/segstore/table"
	"cistern/segstore/table/tabletest"
)

// A client with the same id, but of another user, is refused at all gateways, while the owner is
// connected, and while it is away.
func TestOtherUserIsRefused(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		d := s.device("valve", 3600)
		adam := Owner{User: "adam", Certified: true}
		d.Owner = adam
		d.connect(s.stores[0])
		try := func(st *store, clean bool) error {
			time.Sleep(time.Second)
			_, err := st.Open(t.Context(), &Client{ID: "valve", Owner: Owner{User: "eve"}, CleanStart: clean, Expiry: 3600, TakenOver: func() {}, MayUseSession: func(o Owner) bool { return o.User == "eve" }})
			return err
		}
		for _, state := range []string{"connected", "away"} {
			for i, st := range s.stores {
				var owner *OwnerError
				if err := try(st, i%2 == 0); !errors.As(err, &owner) || owner.Owner != adam {
					t.Errorf("%s, gateway %d: got %v, want an OwnerError of adam", state, i+1, err)
				}
			}
			d.leave(End{})
		}
		d.Expiry = 0
		d.connect(s.stores[1])
		d.leave(End{})
		if err := try(s.stores[2], false); err != nil {
			t.Errorf("after the end of the session: %v", err)
		}
	})
}

// Two devices with one client id are at different gateways. Each keeps the id for a second. A device that moves does not wait.
func TestSharedClientIDIsSlowedDown(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		connect := func(d *device, at int, waits bool) {
			t.Helper()
			time.Sleep(100 * time.Millisecond)
			began := time.Now()
			d.connect(s.stores[at])
			if got := time.Since(began); got >= TakeoverPause/2 != waits {
				t.Errorf("gateway %d: connected after %s, want a pause: %v", at+1, got, waits)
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

// Config.Expiry ends sessions of MQTT 3, also after a restart. Those of MQTT 5 have their own expiry.
func TestExpiryOfMQTT3(t *testing.T) {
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
			if away, expired := st.Count(); away != want || expired != 2-want {
				t.Errorf("got %d sessions and %d expired ones, want %d and %d", away, expired, want, 2-want)
			}
		}
		if old.connect(st) != nil || own.connect(st) == nil {
			t.Error("the wrong session has ended")
		}
	})
}

// Forget ends a session at any gateway, whether its client is away or connected to another one. The will is dropped.
func TestForget(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		for _, isAway := range []bool{true, false} {
			d := s.device("valve", 3600).withWill("gone", 30)
			d.connect(s.stores[0])
			d.subscribe("a")
			if isAway {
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
				t.Errorf("away %v: the connection or the session has not ended", isAway)
			}
			d.leave(End{})
		}
		s.wantWills()
	})
}

// All gateways know the last publisher of a client id. A regular one stays, costs few writes, and is deleted in the end.
func TestPublishers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := tabletest.New(t, 2, table.Config{Name: "publishers"})
		defer s.Close()
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		a, b := New(Config{Publishers: s.Gateways[0].Table}), New(Config{Publishers: s.Gateways[1].Table})
		running.Go(func() { a.keepPublishers(ctx) })
		running.Go(func() { b.followPublishers(ctx) })
		for _, step := range []struct {
			after      time.Duration
			user, want string // user is "" for no message
			replaces   bool
			writes     int64 // in all
		}{
			{0, "eve", "eve", false, 1},
			{0, "adam", "adam", false, 2},
			{time.Minute, "adam", "adam", false, 2},
			{regularAfter, "adam", "adam", false, 3},
			{0, "eve", "adam", false, 3},
			{casualKept, "adam", "adam", false, 3},
			{renewAfter, "adam", "adam", false, 4},
			{0, "eve", "eve", true, 5},
			{casualKept, "", "", false, 6},
		} {
			a.observe(a.observe(0) + ms(step.after))
			b.observe(a.observe(0))
			a.expirePublishers(ctx)
			b.expirePublishers(ctx)
			if step.user != "" {
				a.Published("valve", Owner{User: step.user}, step.replaces)
			}
			time.Sleep(time.Second)
			got, _ := b.Publisher("valve")
			if writes := s.Gateways[0].Store.Log(s.Partition()).EndOffset(); got.User != step.want || writes != step.writes {
				t.Errorf("%+v: got %q after %d writes", step, got.User, writes)
			}
		}
	})
}
