package main

import (
	"bytes"
	"context"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/operator"
	"cistern/agent/settings"
	"cistern/agent/status"
	"cistern/agent/users"
	"cistern/gossip/await"
)

// falseGateway returns invented users and settings, and keeps the users that an operator signs.
type falseGateway struct {
	users []status.SiteUser
	got   map[string]string
}

func (g *falseGateway) Users(context.Context) (*status.SiteUsers, error) {
	return &status.SiteUsers{Site: "plant-7", Signed: true, Users: g.users}, nil
}

func (g *falseGateway) PutUser(_ context.Context, o status.UserOrder) error {
	g.got[o.Name] = o.Hash
	return nil
}

func (*falseGateway) Settings(context.Context) (*settings.Site, error) {
	return &settings.Site{Proposed: &settings.Document{Revision: math.MaxInt64 - 1}}, nil
}

// TestSignForFalseGateway: an operator signs only users that he has confirmed or named, and none that have his signature
// already. He signs no revision that ends all further changes.
func TestSignForFalseGateway(t *testing.T) {
	dir := newScript(t).dir
	anna, err := operator.Generate("anna")
	await.NoError(t, err)
	ben, err := operator.Generate("ben")
	await.NoError(t, err)
	keyFile, socket := filepath.Join(dir, "anna.key"), filepath.Join(dir, "cistern.sock")
	await.NoError(t, anna.Save(keyFile))
	user := func(k *operator.Key, name, hash string, revision uint64) status.SiteUser {
		row := operator.Row{Table: users.Table, Site: "plant-7", Key: name, Value: []byte(hash), Revision: revision}
		return status.SiteUser{Name: name, Value: string(k.Seal(row)), Counts: true}
	}
	gateway := &falseGateway{}
	server := &status.Server{Socket: socket, Gatherer: &fakeAgent{doc: &status.Document{}}}
	status.GetUsers.Handle(server, gateway.Users)
	status.PutUser.Handle(server, gateway.PutUser)
	status.GetSettings.Handle(server, gateway.Settings)
	serve(t, server)

	own, other := user(anna, "press-1", "old", 1), user(ben, "press-2", "x", 7)
	added := status.SiteUser{Name: "thief\x1b[2K", Value: "hash", Counts: true}
	ignored := status.SiteUser{Name: "press-9", Value: "hash"}
	last := user(ben, "press-3", "x", math.MaxUint64-1)
	for name, test := range map[string]struct {
		args, answer string
		users        []status.SiteUser
		want         []string // names that are signed
		stderr       string
	}{
		"own signature":    {"user sign", "", []status.SiteUser{own}, nil, ""},
		"not confirmed":    {"user sign", "\n", []status.SiteUser{own, other, added}, nil, "    press-2\n    thief\\x1b[2K, without any signature\n"},
		"confirmed":        {"user sign", "sign\n", []status.SiteUser{own, other, ignored}, []string{"press-2"}, "    press-2\n"},
		"for scripts":      {"user sign --yes", "", []status.SiteUser{other}, []string{"press-2"}, "    press-2\n"},
		"named":            {"user sign press-9", "", []status.SiteUser{own, other, ignored}, []string{"press-9"}, ""},
		"missing":          {"user sign press-8", "", []status.SiteUser{own, other}, nil, `there is no user "press-8"`},
		"highest revision": {"user sign --yes", "", []status.SiteUser{last}, nil, "revision 18446744073709551614, which is in the future"},
		"removal":          {"user remove press-3", "", []status.SiteUser{last}, nil, "in the future"},
		"settings":         {"config set log.level=warn", "", nil, nil, "revision 9223372036854775807, which is in the future"},
	} {
		gateway.users, gateway.got = test.users, map[string]string{}
		var out, stderr bytes.Buffer
		args := append(strings.Fields(test.args), "--data", dir, "--operator-key", keyFile)
		execute(await.Context(t), args, stdio{strings.NewReader(test.answer), &out, &stderr})
		var signed []string
		for name, value := range gateway.got {
			signed = append(signed, name)
			if age := time.Since(time.Unix(int64(operator.Revision([]byte(value))), 0)); age < 0 || age > time.Hour {
				t.Errorf("%s: the revision is %s old, want the present time", name, age)
			}
		}
		if !slices.Equal(signed, test.want) || !strings.Contains(stderr.String(), test.stderr) || test.stderr == "" && stderr.Len() > 0 {
			t.Errorf("%s: signed %q, want %q; stderr %q, want %q", name, signed, test.want, stderr.String(), test.stderr)
		}
	}
}
