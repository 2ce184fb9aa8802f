//go:build e2e && verify

package kafka

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/eclipse/paho.mqtt.golang/packets"
	"github.com/google/go-cmp/cmp"

	"cistern/agent/fleet"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// cardSite is a site whose only gateway runs from the files of its card. Its ports are moved, and mDNS is off.
type cardSite struct {
	t         *testing.T
	name      string
	config    string
	address   string // for devices
	passwords map[string]string
	process   *rig.Process
}

func (w *workstation) bootSite(name string, devices ...string) *cardSite {
	t := w.t
	s := &cardSite{t: t, name: name, address: freeAddress(t), passwords: map[string]string{}}
	w.addSite(name)
	for _, device := range devices {
		s.passwords[device] = strings.TrimSpace(w.run(0, "user add "+device+" --generate --file ~/sites/"+name+"/users").stdout)
	}
	drive := w.makeCard(name)
	dir := filepath.Join("gateways", name)
	files, err := os.ReadDir(filepath.Join(drive, "cistern/site"))
	must(t, err)
	for _, f := range files {
		w.write(filepath.Join(dir, f.Name()), w.read(filepath.Join("drives", name, "cistern/site", f.Name())))
	}
	w.write(dir+"/data/site.json", w.read(filepath.Join("drives", name, "cistern/first.json")))
	w.write(dir+"/cistern.toml", strings.NewReplacer(
		"[gateway]\n", "[gateway]\ndata = 'data'\n",
		"[site]\n", "[site]\nmdns = false\ngossip = '127.0.0.1:0'\nlisten = '127.0.0.1:0'\n",
		`":1883"`, `"`+s.address+`"`, `":8883"`, `"`+freeAddress(t)+`"`, `":7612"`, `"127.0.0.1:0"`,
	).Replace(w.read(dir+"/cistern.toml")))
	s.config = w.path(dir + "/cistern.toml")
	s.start()
	return s
}

func (s *cardSite) start() {
	process, err := rig.Start(nil, programs.Cistern, "run", "--config", s.config)
	must(s.t, err)
	s.process = process
	s.t.Cleanup(func() {
		if process.Kill(); s.t.Failed() {
			s.t.Logf("output of %s:\n%s", s.name, process.Output())
		}
	})
}

// connect connects a device that does not reconnect.
func (s *cardSite) connect(user string) (mqtt.Client, error) {
	c := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + s.address).SetProtocolVersion(4).SetAutoReconnect(false).
		SetClientID(user).SetUsername(user).SetPassword(s.passwords[user]))
	token := c.Connect()
	token.Wait()
	s.t.Cleanup(func() { c.Disconnect(0) })
	return c, token.Error()
}

// startDevice connects a device that sends two readings a second, until it is disconnected.
func (s *cardSite) startDevice(user string) (c mqtt.Client) {
	await.True(s.t, func() bool {
		var err error
		c, err = s.connect(user)
		return err == nil
	}, "%s at %s", user, s.name)
	go func() {
		for range time.Tick(time.Second / 2) {
			if !c.IsConnectionOpen() {
				return
			}
			c.Publish("tele/"+user+"/SENSOR", 1, false, "1").Wait()
		}
	}()
	return c
}

func (s *cardSite) rejects(user string) bool {
	c, err := s.connect(user)
	c.Disconnect(0)
	return errors.Is(err, packets.ErrorRefusedNotAuthorised) || errors.Is(err, packets.ErrorRefusedBadUsernameOrPassword)
}

func (w *workstation) fleet() (v fleet.View) {
	must(w.t, json.Unmarshal([]byte(w.run(0, "fleet --json --site ~/sites").stdout), &v))
	return v
}

// awaitRollout waits until the latest change to the config or to users has the sites of want in each state.
func (w *workstation) awaitRollout(toUsers bool, want map[string][]string) {
	w.t.Helper()
	var got map[string][]string
	if !await.Until(func() bool {
		got = map[string][]string{}
		rollouts := w.fleet().Rollouts
		if i := slices.IndexFunc(rollouts, func(r fleet.Rollout) bool { return r.ToUsers == toUsers }); i >= 0 {
			for _, g := range rollouts[i].Groups {
				got[g.State] = g.Sites
			}
		}
		return cmp.Equal(got, want)
	}) {
		w.t.Fatalf("the rollout differs (-want +got):\n%s", cmp.Diff(want, got))
	}
}

// Ten sites get the guide's route change and a revocation, each with one command. One of them is offline for so long that Kafka
// forgets its position. Only the revoked devices are disconnected. It takes about 75 s.
func TestManySites(t *testing.T) {
	t.Parallel()
	w := newWorkstation(t)
	var sites []*cardSite
	var names []string
	for n := range 10 {
		sites = append(sites, w.bootSite(fmt.Sprint("pump-", n), "press-7", "press-8"))
		names = append(names, sites[n].name)
	}
	offline, online := sites[0], sites[1:]
	await.True(t, func() bool {
		groups, err := w.admin.ListGroups(t.Context())
		return err == nil && !slices.ContainsFunc(names, func(name string) bool { return groups["cistern/commands:"+name].Group == "" })
	}, "all sites to read their commands")
	must(t, offline.process.Stop(syscall.SIGTERM))
	_, err := w.admin.DeleteGroup(t.Context(), "cistern/commands:"+offline.name)
	must(t, err)
	await.True(t, func() bool { v := w.fleet(); return len(v.Sites) == len(sites) && v.Total.Alive == len(online) }, "the reports")
	var stolen, others []mqtt.Client
	for _, s := range online {
		stolen = append(stolen, s.startDevice("press-7"))
		others = append(others, s.startDevice("press-8"))
	}

	w.write("routes.toml", w.fromGuide("(?s)```toml\n(.*?)```"))
	r := w.run(6, w.fromGuide(`\$ cistern (config apply .*)`))
	t.Logf("the route change took %s:\n%s%s", r.took, r.stdout, r.stderr)
	if want := "v42 is committed at 9 of 10 sites"; !strings.Contains(r.stdout, want) || strings.Contains(r.stdout, "disconnected") {
		t.Errorf("want %q, and no notice of a restart", want)
	}
	for i, s := range online {
		if !stolen[i].IsConnectionOpen() {
			t.Errorf("the route change has disconnected a device at %s", s.name)
		}
	}
	r = w.run(6, "user remove press-7 --via-kafka --site ~/sites")
	t.Logf("the revocation took %s:\n%s%s\n%s", r.took, r.stdout, r.stderr, w.run(0, "fleet --site ~/sites").stdout)
	for _, toUsers := range []bool{false, true} {
		w.awaitRollout(toUsers, map[string][]string{"committed": names[1:], "waiting": names[:1]})
	}

	offline.start()
	others = append(others, offline.startDevice("press-8"))
	for _, toUsers := range []bool{false, true} {
		w.awaitRollout(toUsers, map[string][]string{"committed": names})
	}
	for _, c := range stolen {
		await.True(t, func() bool { return !c.IsConnectionOpen() }, "the end of a revoked connection")
	}
	for i, s := range append(slices.Clone(online), offline) {
		if !s.rejects("press-7") {
			t.Errorf("%s admits the revoked device", s.name)
		}
		await.Value(t, others[i].Publish("tele/press-8/ALARM", 1, false, "1").Done(), "the PUBACK")
		await.True(t, func() bool {
			n, err := fakekafka.NewReader(w.broker.Addr()).Count(t.Context(), s.name+".alarms")
			return err == nil && n == 1
		}, "the alarm of %s in its new topic", s.name)
		if !others[i].IsConnectionOpen() {
			t.Errorf("another device at %s was disconnected", s.name)
		}
		if config, users := w.read("sites/"+s.name+"/cistern.toml"), w.read("sites/"+s.name+"/users"); !strings.Contains(config, "tele/+/ALARM") || strings.Contains(users, "press-7:") {
			t.Errorf("the directory of %s is not current:\n%s\n%s", s.name, config, users)
		}
	}
	if v := w.fleet(); slices.ContainsFunc(v.Problems, func(p fleet.Problem) bool { return strings.HasPrefix(string(p.Code), "COMMANDS_") }) {
		t.Errorf("got the problems %+v, want none about commands", v.Problems)
	}
}
