//go:build e2e

package agent

import (
	"crypto/rand"
	"slices"
	"testing"

	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/table"
)

func (a *Agent) usersTable() *table.Table {
	return a.tables.Get(userlist.Table)
}

// Someone who steals a disk can write anything to the site's table. Without an operator key, that cannot add
// a user, change a password or restore a removed user.
func TestUsersNeedSignature(t *testing.T) {
	anna, err := operator.Generate("anna")
	if err != nil {
		t.Fatal(err)
	}
	g := newMoveTest(t).newGateway()
	g.config.Gateway.Site, g.config.Site.Operators = "plant-7", []string{anna.Public().String()}
	a, stop := g.start()
	defer stop()
	u := a.access.Users
	rows := a.usersTable()
	hash, err := users.Hash("secret", true)
	if err != nil {
		t.Fatal(err)
	}
	seal := func(name string, revision uint64, value string) string {
		return string(anna.Seal(operator.Row{Table: userlist.Table, Site: "plant-7", Key: name, Revision: revision, Value: []byte(value)}))
	}
	first, removed := seal("press-7", 1, hash), seal("press-8", 2, "")
	for _, order := range [][2]string{{"press-7", first}, {"press-7", seal("press-7", 2, hash)}, {"press-8", seal("press-8", 1, hash)}, {"press-8", removed}} {
		if err := u.Put(await.Context(t), userlist.Change{Name: order[0], Value: order[1]}); err != nil {
			t.Fatal(err)
		}
	}
	for _, row := range [][2]string{
		{"thief", hash}, {"imported", "file:" + hash}, {"press-8", "file:" + hash},
		{"press-7", hash}, {"press-7", first}, {"press-8", seal("press-8", 1, hash)}, {"press-9", seal("press-7", 3, hash)},
	} {
		if err := u.Put(await.Context(t), userlist.Change{Name: row[0], Value: row[1]}); err == nil {
			t.Errorf("Put accepted %q for %s", row[1], row[0])
		}
		if err := rows.Put(await.Context(t), row[0], []byte(row[1])); err != nil { // as a tampered gateway could
			t.Fatal(err)
		}
	}
	if err := rows.Delete(await.Context(t), "press-7"); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{"press-7": true, "press-8": false, "press-9": false, "thief": false, "imported": false} {
		if ok := a.access.Verifier.Has(name); ok != want {
			t.Errorf("%s can authenticate: got %v, want %v", name, ok, want)
		}
	}
	if value, _ := rows.Get("press-7"); operator.Revision(value) != 2 {
		t.Errorf("press-7 has revision %d, want 2", operator.Revision(value))
	}
	if ignored := a.Status().Site.UsersIgnored; !slices.Equal(ignored, []string{"imported", "press-9", "thief"}) {
		t.Errorf("the warning names %q, want imported, press-9 and thief", ignored)
	}
}

// compactUsers writes to the users table until all of its present records have been deleted.
func (a *Agent) compactUsers(t *testing.T) {
	log := a.store.Log(metadata.PartitionID{Stream: table.Stream(userlist.Table).Name})
	end, filler := log.EndOffset(), make([]byte, 16<<10)
	await.True(t, func() bool {
		rand.Read(filler)
		await.NoError(t, a.usersTable().Put(t.Context(), "filler", filler))
		return log.StartOffset() >= end
	}, "the table to be compacted")
	await.NoError(t, a.usersTable().Delete(await.Context(t), "filler"))
}

// Revoking an operator brings back neither a user that they removed nor a password that they changed.
func TestRevocationDoesNotReviveUsers(t *testing.T) {
	t.Parallel()
	anna, err := operator.Generate("anna")
	await.NoError(t, err)
	ben, err := operator.Generate("ben")
	await.NoError(t, err)
	hash, err := users.Hash("secret", true)
	await.NoError(t, err)
	g := newMoveTest(t).newGateway()
	g.config.Gateway.Site, g.config.Site.Operators = "plant-7", []string{anna.Public().String(), ben.Public().String()}
	g.config.Internal.SegmentBytes = segstore.MinSegmentBytes
	g.config.Storage.MaxBytes = 64 * segstore.MinSegmentBytes // a full store runs retention without delay
	a, stop := g.start()
	put := func(by *operator.Key, name string, revision uint64, value string) {
		row := by.Seal(operator.Row{Table: userlist.Table, Site: "plant-7", Key: name, Revision: revision, Value: []byte(value)})
		await.NoError(t, a.access.Users.Put(await.Context(t), userlist.Change{Name: name, Value: string(row)}))
	}
	put(anna, "changed", 1, hash)
	put(anna, "removed", 1, hash)
	put(ben, "changed", 2, hash)
	put(ben, "removed", 2, "")
	stop()

	g.config.Site.Operators = g.config.Site.Operators[:1]
	check := func(when string) {
		if a.access.Verifier.Has("changed") {
			t.Errorf("%s, the old password is valid again", when)
		}
		if !a.access.Verifier.Account("removed").Removed {
			t.Errorf("%s, the removed user is back", when)
		}
		if ignored := a.Status().Site.UsersIgnored; !slices.Equal(ignored, []string{"changed", "removed"}) {
			t.Errorf("%s, the warning names %q, want changed and removed", when, ignored)
		}
	}
	a, stop = g.start()
	check("after the revocation")
	a.compactUsers(t)
	stop()

	a, stop = g.start()
	defer stop()
	check("after a compaction")
	put(anna, "changed", 3, hash)
	await.True(t, func() bool { return a.access.Verifier.Has("changed") }, "the user to be valid once it is signed")
}
