package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/agent/admin/useradmin/cardusers"
	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
	"cistern/gossip/base/sys"
)

// firmware has the topics that each kind uses with its defaults, when its user has the name of its topic.
var firmware = []struct {
	user, client       string
	own                []string // it publishes and subscribes there, and no other device may
	publish, subscribe []string // shared with others
}{
	{"plug-1", "DVES_1A2B3C", []string{"cmnd/plug-1/POWER", "stat/plug-1/RESULT", "tele/plug-1/LWT"},
		[]string{"tasmota/discovery/A0B1C21A2B3C/config", "tasmota/discovery/A0B1C21A2B3C/sensors"}, []string{"cmnd/plug-1/#", "cmnd/tasmotas/#", "cmnd/DVES_1A2B3C_fb/#"}},
	{"porch", "porch-a0b1c2d3e4f5", []string{"porch/status", "porch/light/lamp/command", "homeassistant/light/porch/lamp/config"},
		[]string{"esphome/discover/porch"}, []string{"esphome/discover", "esphome/ping/porch", "homeassistant/status"}},
	{"shelly1-98CD", "shelly1-98CD", []string{"shellies/shelly1-98CD/relay/0", "shellies/shelly1-98CD/relay/0/command"},
		[]string{"shellies/announce"}, []string{"shellies/command"}},
	{"shellyplus1-a803", "shellyplus1-a803", []string{"shellyplus1-a803/online", "shellyplus1-a803/rpc", "shellyplus1-a803/command/switch:0"},
		[]string{"shellies/announce", "homeassistant/rpc"}, []string{"shellies/command"}},
	{"zigbee2mqtt", "mqttjs_1f2e3d4c", []string{"zigbee2mqtt/bridge/state", "zigbee2mqtt/lamp/set", "homeassistant/light/0x00158d0001/light/config"},
		nil, []string{"zigbee2mqtt/#", "homeassistant/#"}},
	{"status", "status", []string{"status/temp"}, nil, nil}, // a name that is also a level in the topics of others
}

func TestDevicesHaveTheirOwnTopics(t *testing.T) {
	w := newWorkstation(t)
	if out := w.run("gateway-1", true, flash(t, ""), kafka); strings.Contains(out, "Warning: the site") {
		t.Errorf("got\n%swant no warning for a new site", out)
	}
	rules := acl.Open(w.config().MQTT.ACLFile)
	await.NoError(t, rules.Problem())
	for _, f := range firmware {
		own := rules.Permissions(f.user, f.client)
		for _, topic := range append(f.publish, f.own...) {
			if !own.MayPublish(topic) {
				t.Errorf("%s can't publish to %s", f.user, topic)
			}
		}
		for _, filter := range append(f.subscribe, f.own...) {
			if !own.MayReceiveAll(filter) {
				t.Errorf("%s can't receive %s", f.user, filter)
			}
		}
		for _, other := range firmware {
			stranger := rules.Permissions(other.user, f.client) // a device chooses its client ID
			for _, topic := range f.own {
				isDiscovery := other.user == cardusers.ReservedUser && strings.HasPrefix(topic, "homeassistant/")
				mayUse := stranger.MayPublish(topic) || stranger.MayReceive(topic)
				if other.user != f.user && !isDiscovery && mayUse {
					t.Errorf("%s may use %s", other.user, topic)
				}
			}
		}
	}
	if !rules.GrantsAll(adminUser) {
		t.Error("the admin can't use all topics")
	}
}

func TestOldDirectoryIsToldWhatItLacks(t *testing.T) {
	w := newWorkstation(t)
	drive := flash(t, "")
	w.run("gateway-1", true, drive, kafka)
	files := readFiles(t, w.site)
	old := map[string]string{
		"cistern.toml": strings.Replace(files["cistern.toml"], w.config().Gateway.Site, "cistern-site", 1),
		usersFile:      strings.ReplaceAll(files[usersFile], firstDevice, "device"),
		aclFile:        "pattern write #\npattern read %u/#\n",
	}
	writeFiles(t, w.site, old)
	expect(t, w.run("gateway-1", true, drive), "share the user device", "publish to the topics of all others", "Its name, cistern-site, was the default")
	for name, text := range old {
		if readFiles(t, drive)["cistern/site/"+name] != text {
			t.Errorf("the card has another %s than the directory had", name)
		}
	}
}

func TestSiteNames(t *testing.T) {
	var names []string
	for range 2 {
		w := newWorkstation(t)
		w.run("gateway-1", true, flash(t, ""), kafka)
		names = append(names, w.config().Gateway.Site)
	}
	if names[0] == names[1] {
		t.Errorf("two sites with all defaults have the name %s", names[0])
	}

	w := newWorkstation(t)
	w.site = filepath.Join(t.TempDir(), "Plant 7")
	w.run("gateway-1", true, flash(t, ""), kafka, "--site", w.site)
	if got := w.config().Gateway.Site; got != "plant-7" {
		t.Errorf("got the name %s, want plant-7", got)
	}
	namesake := filepath.Join(t.TempDir(), "plant-7")
	w.reject("has the name plant-7 too", flash(t, ""), kafka, "--site", namesake)
	await.NoError(t, os.RemoveAll(w.site))
	w.run("gateway-1", true, flash(t, ""), kafka, "--site", namesake)
}

// A card that starts its site again has no revoked password, or is refused until the operator has confirmed the users.
func TestReplacementRevivesNoPassword(t *testing.T) {
	var siteKey string
	revoke := func(site string) error {
		return cardusers.Record(site, siteKey, map[string]string{firstDevice: userlist.Removed})
	}
	move := func(w *workstation, from, to string) { await.NoError(w.t, os.Rename(from, to)) }
	editConfig := func(w *workstation, old, new string) {
		writeFiles(w.t, w.site, map[string]string{"cistern.toml": strings.Replace(readFiles(w.t, w.site)["cistern.toml"], old, new, 1)})
	}
	for name, c := range map[string]struct {
		events    func(w *workstation, site string)
		isRefused bool
	}{
		"revoked on this computer": {events: func(w *workstation, site string) { await.NoError(w.t, revoke(site)) }},
		"the site has got another name": {events: func(w *workstation, site string) {
			editConfig(w, site, "plant-7")
			w.run("gateway-2", false, flash(w.t, ""))
			await.NoError(w.t, revoke("plant-7"))
		}},
		"an old copy of the directory": {isRefused: true, events: func(w *workstation, site string) {
			old := readFiles(w.t, w.site)
			await.NoError(w.t, revoke(site))
			writeFiles(w.t, w.site, old)
			await.NoError(w.t, cardusers.Record(site, siteKey, map[string]string{"other": userlist.Removed}))
		}},
		"a backup of the home directory": {isRefused: true, events: func(w *workstation, site string) {
			key, _ := operator.DefaultPath()
			oldSite, oldList := readFiles(w.t, w.site), readFiles(w.t, filepath.Dir(key))
			written, _ := sys.ChangeTime(filepath.Join(w.site, "users.token"))
			await.NoError(w.t, revoke(site))
			await.True(w.t, func() bool { // the clock of a file system is coarse
				writeFiles(w.t, w.site, oldSite)
				restored, _ := sys.ChangeTime(filepath.Join(w.site, "users.token"))
				return restored != written
			}, "a later time")
			writeFiles(w.t, filepath.Dir(key), oldList)
		}},
		"the directory was elsewhere": {isRefused: true, events: func(w *workstation, site string) {
			move(w, w.site, w.site+"-away")
			if revoke(site) == nil {
				w.t.Error("the operator is not told that the directory lacks the change")
			}
			move(w, w.site+"-away", w.site)
		}},
		"another computer, or a site from 0.10.0": {isRefused: true, events: func(w *workstation, _ string) {
			w.t.Setenv("CISTERN_OPERATOR_KEY", filepath.Join(w.t.TempDir(), "new", "operator.key"))
			w.run("gateway-2", false, flash(w.t, "")) // a card that joins learns of revocations from its site
		}},
		"another key: a site with the same name, or a rotation": {isRefused: true, events: func(w *workstation, site string) {
			before := readFiles(w.t, w.site)[usersFile]
			siteKey = "0123456789abcdef"
			if revoke(site) == nil || readFiles(w.t, w.site)[usersFile] != before {
				w.t.Error("the directory has taken a change from a gateway with another key")
			}
		}},
		"a second operator": {isRefused: true, events: func(w *workstation, _ string) {
			second, err := operator.LoadOrCreate(filepath.Join(w.t.TempDir(), "second.key"))
			await.NoError(w.t, err)
			editConfig(w, "operators = [", `operators = ["`+second.Public().String()+`", `)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkstation(t)
			w.run("pi", true, flash(t, "hostname: pi"), kafka)
			dir, err := openSiteDir(w.site)
			await.NoError(t, err)
			siteKey = dir.fingerprints[0]
			c.events(w, w.config().Gateway.Site)
			replacement, flags := flash(t, ""), []string{"--name=pi", "--first"}
			if c.isRefused {
				w.reject("a revoked password could work again", replacement, flags...)
				await.NoError(t, users.Edit(filepath.Join(w.site, usersFile), func(f *users.File) error { return f.Remove(firstDevice) }))
				flags = append(flags, "--keep-passwords")
			}
			expect(t, w.run("pi", true, replacement, flags...), `the ACL and the users \(admin\)`, "cistern restore")
			if onCard := users.Parse("", []byte(readFiles(t, replacement)["cistern/site/users"])); onCard.Get(firstDevice) != userlist.Removed {
				t.Errorf("the replacement has the users %q", onCard.Names())
			}
		})
	}
}
