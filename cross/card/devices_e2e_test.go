//go:build e2e

package main

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/csv"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/eclipse/paho.mqtt.golang/packets"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// binaryDir has the gateway's binary, which all tests share.
var binaryDir string

func TestMain(m *testing.M) {
	defer func() { _ = os.RemoveAll(binaryDir) }()
	m.Run()
}

// buildGateway returns the path of that binary. Call it before the home directory changes, which has Go's cache.
func buildGateway(t *testing.T) string {
	if binaryDir == "" {
		dir, err := os.MkdirTemp("", "cistern-")
		await.NoError(t, err)
		binaryDir = dir
		await.NoError(t, rig.Build(t.Context(), ".", dir, "cistern/agent/cistern"))
	}
	return filepath.Join(binaryDir, "cistern")
}

// runningSite is a site of one card, whose gateway runs on this host. Its ports are moved, and mDNS is off.
type runningSite struct {
	*workstation
	binary   string
	tlsPort  int
	sitePort string // with its host
	config   string // of the gateway
	process  *rig.Process
}

func (s *runningSite) boot(drive string) {
	files := readFiles(s.t, filepath.Join(drive, "cistern/site"))
	files["data/site.json"] = readFiles(s.t, drive)["cistern/first.json"]
	files["cistern.toml"] = strings.NewReplacer(
		"[gateway]\n", "[gateway]\ndata = 'data'\n",
		"[site]\n", "[site]\nmdns = false\ngossip = '127.0.0.1:0'\nlisten = '"+cmp.Or(s.sitePort, "127.0.0.1:0")+"'\n",
		":8883", fmt.Sprint(":", s.tlsPort), ":1883", "127.0.0.1:0", ":7612", "127.0.0.1:0",
	).Replace(files["cistern.toml"])
	s.config = filepath.Join(writeFiles(s.t, s.t.TempDir(), files), "cistern.toml")
	boot(s.t, drive)
	s.start()
}

func (s *runningSite) start() {
	var err error
	s.process, err = rig.Start(nil, s.binary, "run", "--config", s.config)
	await.NoError(s.t, err)
	s.t.Cleanup(s.process.Kill)
	password := strings.TrimSpace(readFiles(s.t, s.site)["admin.password"])
	await.True(s.t, func() bool { _, err := s.connect(adminUser, password); return err == nil }, "the gateway's start")
}

// user runs `cistern user` against the gateway, unless args have --file.
func (s *runningSite) user(args ...string) (stdout, stderr string) {
	s.t.Helper()
	if !strings.Contains(strings.Join(args, " "), "--file") {
		args = append(args, "--config", s.config)
	}
	var notes strings.Builder
	c := exec.Command(s.binary, append([]string{"user"}, args...)...)
	c.Stderr = &notes
	out, err := c.Output()
	if err != nil {
		s.t.Fatalf("user %q: %v\n%s", args, err, &notes)
	}
	return strings.TrimSpace(string(out)), notes.String()
}

// device is a client with TLS that expects the site's name, and does not reconnect.
type device struct {
	mqtt.Client
	received chan string // topics
}

func (s *runningSite) connect(user, password string) (*device, error) {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(readFiles(s.t, s.site)[caFile]))
	d := &device{received: make(chan string, 100)}
	d.Client = mqtt.NewClient(mqtt.NewClientOptions().AddBroker(fmt.Sprint("tls://127.0.0.1:", s.tlsPort)).
		SetTLSConfig(&tls.Config{RootCAs: roots, ServerName: s.vipName()}).SetProtocolVersion(4).SetAutoReconnect(false).
		SetClientID(user).SetUsername(user).SetPassword(password).
		SetDefaultPublishHandler(func(_ mqtt.Client, m mqtt.Message) { d.received <- m.Topic() }))
	token := d.Connect()
	token.Wait()
	s.t.Cleanup(func() { d.Disconnect(0) })
	return d, token.Error()
}

func (s *runningSite) subscriber(user, password, filter string) *device {
	s.t.Helper()
	d, err := s.connect(user, password)
	await.NoError(s.t, err)
	await.Value(s.t, d.Subscribe(filter, 1, nil).Done(), "the SUBACK")
	return d
}

func (d *device) publish(t *testing.T, topic string) {
	t.Helper()
	await.Value(t, d.Publish(topic, 1, false, "ON").Done(), "the PUBACK")
}

func (d *device) expect(t *testing.T, topic string) {
	t.Helper()
	if got := await.Value(t, d.received, "a message on %s", topic); got != topic {
		t.Errorf("got a message on %s, want one on %s", got, topic)
	}
}

func (s *runningSite) expectRejected(user, password string) {
	s.t.Helper()
	_, err := s.connect(user, password)
	if !errors.Is(err, packets.ErrorRefusedNotAuthorised) && !errors.Is(err, packets.ErrorRefusedBadUsernameOrPassword) {
		s.t.Errorf("%s with a revoked password: got %v, want it rejected", user, err)
	}
}

// Devices are added before and after the first boot, are kept apart, and stay revoked when the only card is replaced.
func TestLifeOfDevices(t *testing.T) {
	dir := t.TempDir()
	binary := buildGateway(t)
	port, err := rig.FreePort()
	await.NoError(t, err)
	s := &runningSite{workstation: newWorkstation(t), binary: binary, tlsPort: port}
	drive := flash(t, "hostname: pi")
	s.run("pi", true, drive, "--first")
	settings := []string{`\d+ with TLS`, `CA +\S+ca\.pem`, `readwrite cmnd/plug-\d/#`}
	early, notes := s.user("add", "plug-1", "--generate", "--file", filepath.Join(s.site, usersFile))
	expect(t, notes, append(settings, `host +`+regexp.QuoteMeta(s.vipName()), "run the card command again")...)
	s.run("pi", true, drive, "--first")
	s.boot(drive)

	late, notes := s.user("add", "plug-2", "--generate")
	expect(t, notes, append(settings, `host +pi\b`)...) // without mDNS, a name that the certificate has
	application, _ := s.user("add", "homeassistant", "--generate", "--topic", "#")
	list := "name,topic\n"
	for n := range 200 {
		list += fmt.Sprintf("press-%d,plant/line3/press-%[1]d/#\n", n)
	}
	out, _ := s.user("add", "--list", filepath.Join(writeFiles(t, dir, map[string]string{"list.csv": list}), "list.csv"))
	rows, err := csv.NewReader(strings.NewReader(out)).ReadAll()
	await.NoError(t, err)
	pressName, pressPassword := rows[200][0], rows[200][1]

	plug1 := s.subscriber("plug-1", early, "cmnd/plug-1/#")
	plug2 := s.subscriber("plug-2", late, "#")
	press := s.subscriber(pressName, pressPassword, "plant/#")
	home := s.subscriber("homeassistant", application, "stat/#")
	plug2.publish(t, "cmnd/plug-1/Reset")
	home.publish(t, "cmnd/plug-1/POWER")
	plug1.expect(t, "cmnd/plug-1/POWER")
	plug1.publish(t, "stat/plug-1/POWER")
	home.expect(t, "stat/plug-1/POWER")
	home.publish(t, "cmnd/plug-2/POWER")
	plug2.expect(t, "cmnd/plug-2/POWER")

	s.user("remove", "plug-1")
	await.True(t, func() bool { return !plug1.IsConnectionOpen() }, "the end of the revoked connection")
	home.publish(t, "plant/line3/press-199/set")
	press.expect(t, "plant/line3/press-199/set")
	renewed, _ := s.user("add", "plug-2", "--generate")

	s.process.Kill()
	replacement := flash(t, "")
	s.run("pi", true, replacement, "--name=pi", "--first")
	s.boot(replacement)
	s.expectRejected("plug-1", early)
	s.expectRejected("plug-2", late)
	s.subscriber("plug-2", renewed, "cmnd/plug-2/#")
	press = s.subscriber(pressName, pressPassword, "plant/#")
	s.subscriber("homeassistant", application, "stat/#").publish(t, "plant/line3/press-199/set")
	press.expect(t, "plant/line3/press-199/set")
}
