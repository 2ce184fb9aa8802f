//go:build e2e

package agent

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"cistern/agent/config"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
)

// passwordFile is a password file in which a given password always has the same hash.
type passwordFile struct {
	t      *testing.T
	path   string
	hashes map[string]string // by password
}

func newPasswordFile(t *testing.T) *passwordFile {
	return &passwordFile{t, filepath.Join(t.TempDir(), "users"), map[string]string{"": "", userlist.Removed: userlist.Removed}}
}

func (f *passwordFile) hash(password string) string {
	if _, ok := f.hashes[password]; !ok {
		var err error
		f.hashes[password], err = users.Hash(password, true)
		await.NoError(f.t, err)
	}
	return f.hashes[password]
}

// write replaces the file. Each user is "name=password".
func (f *passwordFile) write(all ...string) {
	var text strings.Builder
	for _, user := range all {
		name, password, _ := strings.Cut(user, "=")
		text.WriteString(name + ":" + f.hash(password) + "\n")
	}
	await.NoError(f.t, errors.Join(os.WriteFile(f.path+".new", []byte(text.String()), 0o600), os.Rename(f.path+".new", f.path)))
}

// await waits until a gateway has these users, each "name=password", "name=removed" or "name=".
func (f *passwordFile) await(a *Agent, all ...string) {
	f.t.Helper()
	for _, user := range all {
		name, password, _ := strings.Cut(user, "=")
		await.True(f.t, func() bool { return a.access.Users.Get(name) == f.hash(password) }, "%s at %s", user, a.config.Gateway.Name)
	}
}

// awaitStored waits until the table has a row for a user.
func awaitStored(t *testing.T, a *Agent, name string) {
	t.Helper()
	await.True(t, func() bool { return a.access.Users.List(true).Find(name).Row != "" }, "%s to be stored", name)
}

// A password file controls its users until `cistern user` changes them. This holds across restarts, after the
// file is deleted, and when the standalone gateway becomes a site with operators.
func TestPasswordFileIsAnInput(t *testing.T) {
	t.Parallel()
	f, g := newPasswordFile(t), newMoveTest(t).newGateway()
	g.config.Site, g.config.MQTT.PasswordFile = g.noSite, f.path
	f.write("changed=1", "removed=1", "edited=1", "deleted=1", "back=1")
	a, stop := g.start()
	f.await(a, "changed=1", "removed=1", "edited=1", "deleted=1", "never=")
	await.NoError(t, a.access.Users.Put(await.Context(t),
		userlist.Change{Name: "changed", Value: f.hash("2")}, userlist.Change{Name: "removed", Value: userlist.Removed}, userlist.Change{Name: "added", Value: f.hash("2")}))
	await.True(t, func() bool {
		_, err := os.Stat(filepath.Join(g.config.Gateway.Data, "users-imported.json"))
		return err == nil
	}, "the first import")
	await.NoError(t, a.access.Users.Problem())

	f.write("changed=1", "removed=3", "edited=3")
	f.await(a, "edited=3", "deleted=removed", "back=removed", "changed=2", "removed=removed")
	await.True(t, func() bool { return a.access.Users.Problem() != nil }, "a warning about the line without effect")
	stop()

	f.write("changed=1", "removed=3", "edited=3", "back=4", "new=4") // while the gateway is stopped
	want := []string{"changed=2", "removed=removed", "edited=3", "deleted=removed", "back=4", "new=4", "added=2"}
	anna, err := operator.Generate("anna")
	await.NoError(t, err)
	g.site.Operators = []string{anna.Public().String()}
	for _, change := range []func(){
		func() {},
		func() { g.config.MQTT.PasswordFile = "" },
		func() { g.config.MQTT.PasswordFile, g.config.Site = f.path, g.site },
		func() {},
	} {
		change()
		a, stop = g.start()
		f.await(a, want...)
		awaitStored(t, a, "new")
		awaitStored(t, a, "added")
		if !a.site.IsStandalone() {
			if old, ignored := a.access.Users.Unsigned(); !slices.Equal(old, []string{"added", "changed", "removed"}) || ignored != nil {
				t.Errorf("got %q to sign and %q ignored, want only the users that the file does not control to sign", old, ignored)
			}
		}
		stop()
	}
}

// All gateways in a site get the users from one gateway's file, and another gateway's stale file does not
// bring a user back.
func TestPasswordFilesOfSite(t *testing.T) {
	t.Parallel()
	first, second := newPasswordFile(t), newPasswordFile(t)
	second.hashes = first.hashes
	first.write("only-first=1", "deleted=1", "removed=1")
	second.write("deleted=1", "removed=1")
	gateways := runTwo(t, func(i int, c *config.Config) { c.MQTT.PasswordFile = []string{first.path, second.path}[i] })
	a, b := gateways[0], gateways[1]
	for _, g := range gateways {
		await.True(t, func() bool {
			_, err := os.Stat(filepath.Join(g.config.Gateway.Data, "users-imported.json"))
			return err == nil
		}, "the first import")
	}
	first.await(b, "only-first=1")

	await.NoError(t, b.access.Users.Put(await.Context(t), userlist.Change{Name: "removed", Value: userlist.Removed}))
	first.write("only-first=2", "removed=1")
	first.await(b, "only-first=2", "deleted=removed", "removed=removed")
	second.write("deleted=1", "removed=2", "only-second=1")
	first.await(a, "only-second=1", "deleted=removed", "removed=removed")
}
