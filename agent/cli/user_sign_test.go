package cli

import (
	"bytes"
	"context"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/await"
)

// maliciousGateway returns forged users and a forged site config, and records the users that an operator signs.
type maliciousGateway struct {
	users []userlist.Entry
	got   map[string]string
}

func (g *maliciousGateway) Users(context.Context) (*userlist.List, error) {
	sorted := slices.SortedFunc(slices.Values(g.users), func(a, b userlist.Entry) int { return strings.Compare(a.Name, b.Name) })
	return &userlist.List{Site: "plant-7", NeedsSignature: true, Users: sorted}, nil
}

func (g *maliciousGateway) PutUsers(_ context.Context, changes api.UserChanges) error {
	for _, c := range changes {
		g.got[c.Name] = c.Value
	}
	return nil
}

func (*maliciousGateway) SiteConfig(context.Context) (*configdata.Site, error) {
	return &configdata.Site{Proposed: &configdata.Document{Revision: math.MaxInt64 - 1}}, nil
}

// An operator signs only users that they have confirmed or named, and none that they have already signed.
// They never sign a revision that would block all further changes.
func TestSignWithMaliciousGateway(t *testing.T) {
	dir := newHost(t).dir
	anna, err := operator.Generate("anna")
	await.NoError(t, err)
	ben, err := operator.Generate("ben")
	await.NoError(t, err)
	keyFile, socket := filepath.Join(dir, "anna.key"), filepath.Join(dir, "cistern.sock")
	await.NoError(t, anna.Save(keyFile))
	user := func(k *operator.Key, name, hash string, revision uint64) userlist.Entry {
		row := operator.Row{Table: userlist.Table, Site: "plant-7", Key: name, Value: []byte(hash), Revision: revision}
		return userlist.Entry{Name: name, Hash: hash, Row: string(k.Seal(row)), Revision: revision}
	}
	gateway := &maliciousGateway{}
	server := &admin.Server{Socket: socket, Gatherer: &fakeGateway{doc: &api.Document{}}}
	api.GetUsers.Handle(server, gateway.Users)
	api.ExportUsers.Handle(server, func(ctx context.Context, _ struct{}) (*userlist.List, error) { return gateway.Users(ctx) })
	api.PutUsers.Handle(server, gateway.PutUsers)
	api.GetSiteConfig.Handle(server, gateway.SiteConfig)
	server.Layers = func() config.Layers { return config.Layers{} }
	serve(t, server)

	own, other := user(anna, "press-1", "old", 1), user(ben, "press-2", "x", 7)
	added := userlist.Entry{Name: "thief\x1b[2K", Hash: "hash"}
	ignored := userlist.Entry{Name: "press-9", Hash: "hash", Ignored: true}
	imported := userlist.Entry{Name: "press-5", Hash: "hash", FollowsFile: true}
	last := user(ben, "press-3", "x", math.MaxUint64-1)
	for name, test := range map[string]struct {
		args, response string
		users          []userlist.Entry
		want           []string // names that are signed
		stderr         string
	}{
		"own signature":    {"user sign", "", []userlist.Entry{own}, nil, ""},
		"not confirmed":    {"user sign", "\n", []userlist.Entry{own, other, added}, nil, "    press-2\n    thief\\x1b[2K, without any signature\n"},
		"confirmed":        {"user sign", "sign\n", []userlist.Entry{own, other, ignored, imported}, []string{"press-2"}, "    press-2\n"},
		"for scripts":      {"user sign --yes", "", []userlist.Entry{other}, []string{"press-2"}, "    press-2\n"},
		"named":            {"user sign press-9", "", []userlist.Entry{own, other, ignored}, []string{"press-9"}, ""},
		"missing":          {"user sign press-8", "", []userlist.Entry{own, other}, nil, `there is no user "press-8"`},
		"highest revision": {"user sign --yes", "", []userlist.Entry{last}, nil, "revision 18446744073709551614, which is in the future"},
		"removal":          {"user remove press-3", "", []userlist.Entry{last}, nil, "in the future"},
		"site config":      {"config set log.level=warn", "", nil, nil, "revision 9223372036854775807, which is in the future"},
	} {
		gateway.users, gateway.got = test.users, map[string]string{}
		var out, stderr bytes.Buffer
		args := append(strings.Fields(test.args), "--data", dir, "--operator-key", keyFile)
		execute(await.Context(t), args, stdio{strings.NewReader(test.response), &out, &stderr})
		var signed []string
		for name, value := range gateway.got {
			signed = append(signed, name)
			if age := time.Since(time.Unix(int64(operator.Revision([]byte(value))), 0)); age < 0 || age > time.Hour {
				t.Errorf("%s: the revision is %s old, want the present time", name, age)
			}
		}
		if !slices.Equal(signed, test.want) || !strings.Contains(stderr.String(), test.stderr) || (test.stderr == "" && stderr.Len() > 0) {
			t.Errorf("%s: signed %q, want %q; stderr %q, want %q", name, signed, test.want, stderr.String(), test.stderr)
		}
	}
}
