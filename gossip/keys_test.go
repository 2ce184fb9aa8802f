package gossip

import (
	"slices"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/transport/sitekey"
)

// The site key is rotated one gateway at a time: first every gateway gets the new key alongside the old one,
// then the old one is removed. The gateways that are not being restarted keep seeing each other as alive.
func TestKeyRotation(t *testing.T) {
	old, new := newKey(t), newKey(t)
	for name, both := range map[string][]sitekey.Key{"new key first": {new, old}, "old key first": {old, new}} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, n *memoryNetwork) { rotateKey(t, n, old, both, new) })
		})
	}
}

func rotateKey(t *testing.T, n *memoryNetwork, old sitekey.Key, both []sitekey.Key, new sitekey.Key) {
	all := n.site(t, 3, old, Wired())
	incarnation := uint64(1)
	for _, keys := range [][]sitekey.Key{both, {new}} {
		for i := range all {
			incarnation++
			others := slices.Delete(slices.Clone(all), i, i+1)
			a, b := others[0], others[1]
			before, _ := a.roster.get(b.config.Name)
			addr, name := all[i].Addr(), all[i].config.Name
			all[i].stop()
			all[i] = n.start(t, Config{Name: name, Bind: addr, Key: keys[0], Older: keys[1:], Join: []string{a.Addr()}, Meta: Meta{Incarnation: incarnation}})
			for _, g := range others {
				g.sees(name, "again", func(m Member) bool { return m.State == Alive && m.Meta.Incarnation == incarnation })
				all[i].seesState(g.config.Name, Alive)
			}
			if after, _ := a.roster.get(b.config.Name); after.State != Alive || after.Since != before.Since {
				t.Errorf("%s lost %s when %s changed keys", a.config.Name, b.config.Name, name)
			}
		}
	}
}

// Two gateways have both keys and encrypt with the new one. A gateway that returns with only the old key can
// still join them.
func TestJoinWithOldKey(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		old, new := newKey(t), newKey(t)
		a := n.start(t, Config{Name: "a", Key: new, Older: []sitekey.Key{old}})
		b := n.start(t, Config{Name: "b", Key: new, Older: []sitekey.Key{old}, Join: []string{a.Addr()}})
		a.seesState("b", Alive)
		await.True(t, func() bool { return string(b.keys.ring.GetPrimaryKey()) == string(new.Gossip()) }, "b to send with the new key")
		c := n.start(t, Config{Name: "c", Key: old, Join: []string{a.Addr()}})
		for _, g := range []*gateway{a, b} {
			g.seesState("c", Alive)
			c.seesState(g.config.Name, Alive)
		}
	})
}

// An attacker with a stolen disk has the old key and takes part in gossip during the rotation. The attacker
// is permanently locked out as soon as the first gateway restarts without the old key.
func TestStolenKeyIsLockedOutAfterRotation(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		old, new := newKey(t), newKey(t)
		a := n.start(t, Config{Name: "a", Key: new, Older: []sitekey.Key{old}})
		b := n.start(t, Config{Name: "b", Key: new, Older: []sitekey.Key{old}, Join: []string{a.Addr()}})
		attacker := n.start(t, Config{Name: "thief", Key: old, Join: []string{a.Addr(), b.Addr()}})
		for _, g := range []*gateway{a, b} {
			g.seesState("thief", Alive)
			attacker.seesState(g.config.Name, Alive)
		}
		addr := a.Addr()
		a.stop()
		a = n.start(t, Config{Name: "a", Bind: addr, Key: new, Join: []string{b.Addr()}, Meta: Meta{Incarnation: 2}})
		a.seesState("b", Alive)
		b.sees("a", "again", func(m Member) bool { return m.State == Alive && m.Meta.Incarnation == 2 })
		b.seesState("thief", Dead)
		for range 60 {
			time.Sleep(time.Second)
			if m, _ := b.roster.get("thief"); m.State.Present() {
				t.Fatalf("the attacker has rejoined the site: %+v", m)
			}
		}
	})
}
