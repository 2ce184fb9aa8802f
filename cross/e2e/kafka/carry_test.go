//go:build e2e

package kafka

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/fleet"
	"cistern/bridge/kafka"
	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
)

// carryGuide has the config and the commands that these tests run.
const carryGuide = "../../../docs/guides/carry.md"

// recordsPerRound is the number of records that offlineSite.produce stores.
const recordsPerRound = 400

// offlineTOML is the config of an offlineSite's gateway, given the address of its Kafka listener.
const offlineTOML = "topic = '{site}'\n[[stream]]\nname = 'mqtt'\npartitions = 3\n[kafka]\nlisten = %q\n"

// offlineSite is a site or a standalone gateway whose uplink is down.
type offlineSite struct {
	*rig.Site
	t      *testing.T
	name   string // also that of its upstream topic
	broker *apachekafka.Broker
	ledger *rig.Ledger
}

// startOfflineSite starts n gateways. Of three, each is a follower for some partition.
func startOfflineSite(t *testing.T, b *apachekafka.Broker, n int) *offlineSite {
	s := &offlineSite{t: t, name: filepath.Base(t.Name()), broker: b, ledger: rig.NewLedger()}
	uplink, err := rig.NewUplink()
	must(t, err)
	dir := t.TempDir()
	s.Site, err = rig.NewSiteOn(programs, n, uplink, dir)
	must(t, err)
	t.Cleanup(s.Close)
	for range n {
		var g *rig.Gateway
		address := porttest.Reserve(t)
		if n == 1 {
			g, err = rig.NewGateway(programs.Cistern, dir, filepath.Join(dir, "data"), uplink.Address(), fmt.Sprintf(offlineTOML, address))
			s.Gateways = append(s.Gateways, g)
		} else {
			g, err = s.AddMember(programs, n, fmt.Sprintf(offlineTOML, address))
		}
		must(t, err)
		s.start(g, address)
	}
	s.awaitReady()
	return s
}

// start starts a new gateway, whose config has the Kafka listener at kafka.
func (s *offlineSite) start(g *rig.Gateway, kafka string) {
	g.Kafka = kafka
	must(s.t, g.Set("gateway", "site", s.name))
	must(s.t, g.Set("status", "report", "1s")) // see wantVerified
	must(s.t, g.Start(await.Context(s.t)))
}

func (s *offlineSite) awaitReady() {
	if len(s.Gateways) > 1 {
		must(s.t, s.AwaitInSync(await.Context(s.t)))
	}
	must(s.t, s.Gateways[0].AwaitStatus(await.Context(s.t), func(d *api.Document) bool { return len(d.MQTT.Listeners) > 0 }))
}

// produce stores records of the given age. It uses a Kafka client, since MQTT clients can't set a timestamp.
func (s *offlineSite) produce(age time.Duration) {
	client, err := kgo.NewClient(kgo.SeedBrokers(s.Gateways[0].Kafka), kgo.DefaultProduceTopic("mqtt"))
	must(s.t, err)
	defer client.Close()
	var records []*kgo.Record
	for i := range recordsPerRound {
		topic := fmt.Sprint("plant/", i%20)
		seq := s.ledger.Next(topic)
		value := fmt.Appendf(nil, `{"seq":%d}`, seq)
		s.ledger.Published(topic, seq, value)
		s.ledger.Acked(topic, seq) // or the test fails below
		records = append(records, &kgo.Record{Key: []byte(topic), Value: value, Timestamp: time.Now().Add(-age)})
	}
	must(s.t, client.ProduceSync(await.Context(s.t), records...).FirstErr())
	s.awaitReady()
}

// carry follows the guide for one gateway.
func (s *offlineSite) carry(g *rig.Gateway) {
	t, dir := s.t, s.t.TempDir()
	text, err := os.ReadFile(carryGuide)
	must(t, err)
	guide := strings.NewReplacer("sudo ", "", "/media/usb", dir, "/var/lib/cistern", g.Data, "plant-7", s.name, "{stream}", "{site}",
		"kafka.example.com:9092", s.broker.Addr(), "127.0.0.1:7620", porttest.Reserve(t), "127.0.0.1:7621", porttest.Reserve(t)).Replace(string(text))
	toml := regexp.MustCompile("(?s)```toml\n(.*?)```").FindStringSubmatch(guide)[1]
	must(t, os.WriteFile(filepath.Join(dir, "carry.toml"), []byte(toml), 0o600))

	prelude := fmt.Sprintf("cd %q; PATH=%q:$PATH; ", dir, filepath.Dir(programs.Cistern))
	var running *rig.Process
	for _, match := range regexp.MustCompile(`(?m)^\w+\$ (.*)`).FindAllStringSubmatch(guide, -1) {
		switch command := match[1]; {
		case command == "systemctl stop cistern":
			must(t, g.Terminate())
		case command == "systemctl start cistern":
			must(t, g.Start(await.Context(t)))
			s.awaitReady()
		case command == "systemctl restart cistern":
			s.restartOthers(g)
		case strings.HasPrefix(command, "cistern site remove") && len(s.Gateways) == 1: // only for site members
		case strings.HasPrefix(command, "cistern run"):
			running, err = rig.Start(nil, "sh", "-c", prelude+"exec "+command)
			must(t, err)
			t.Cleanup(func() {
				if t.Failed() {
					t.Logf("output of the copy of %s:\n%s", g.Name, running.Output())
				}
			})
			defer running.Kill()
		default:
			shell := exec.CommandContext(await.Context(t), "sh", "-c", prelude+command)
			shell.WaitDelay = await.Limit
			if out, err := shell.CombinedOutput(); err != nil {
				t.Fatalf("%s: %v\n%s", command, err, out)
			}
		}
	}
	checkIsolated(t, filepath.Join(dir, "cistern-data"))
}

func (s *offlineSite) restartOthers(copied *rig.Gateway) {
	for _, g := range s.Gateways {
		if g != copied {
			must(s.t, g.Terminate())
			must(s.t, g.Start(await.Context(s.t)))
			s.awaitReady()
		}
	}
}

// checkIsolated checks that a running copy knows neither the gateways nor the site config of its origin.
func checkIsolated(t *testing.T, data string) {
	d, err := api.NewClient(filepath.Join(data, "cistern.sock")).Status(await.Context(t))
	must(t, err)
	if d.Site == nil || len(d.Site.Members) > 1 {
		t.Errorf("got the site %+v, want one with only the copy", d.Site)
	}
	if d.Downlink != nil {
		t.Errorf("the copy reads commands: %+v", d.Downlink)
	}
	if file, err := config.CommittedSiteConfig(data); file != "" || err != nil {
		t.Errorf("got the site config %q, %v; want none", file, err)
	}
}

// reconnect restores the uplink, and waits until the gateways have no backlog.
func (s *offlineSite) reconnect() {
	s.Uplink.Restore(s.broker.Addr())
	for _, g := range s.Gateways {
		must(s.t, g.AwaitDrained(await.Context(s.t), nil))
	}
}

func (s *offlineSite) compare() rig.Result {
	r, err := s.ledger.Compare(func(visit func(string, []byte)) error {
		return fakekafka.NewReader(s.broker.Addr()).Each(await.Context(s.t), s.name, func(r fakekafka.Record) { visit(r.Key, r.Value) })
	})
	must(s.t, err)
	return r
}

// wantAllOnce checks that the upstream has every record once, and in order.
func (s *offlineSite) wantAllOnce(when string) {
	s.t.Helper()
	if r := s.compare(); !r.OK() {
		s.t.Fatalf("%s: of %d records, %d are missing and %d duplicated; %s", when, r.Acked, r.Lost, r.Duplicated, r.Example)
	}
}

// wantVerified calls wantResult once the site has drained all of its records, and has reported that.
func (s *offlineSite) wantVerified(want string, args ...string) {
	s.t.Helper()
	s.reconnect()
	now := time.Now()
	reports := fleet.NewReader(kafka.Config{Brokers: []string{s.broker.Addr()}}, metadata.StatusStream, s.name)
	defer reports.Close()
	isBehind := func(g fleet.Gateway) bool { return !g.Report.Delivery.DrainedUpTo.After(now) }
	await.True(s.t, func() bool {
		if reports.Load(await.Context(s.t)) != nil {
			return false // the topic may not exist yet
		}
		v := reports.View(s.t.Context(), "")
		return len(v.Gateways) == len(s.Gateways) && !slices.ContainsFunc(v.Gateways, isBehind)
	}, "reports without a backlog")
	s.wantResult(want, args...)
}

// wantResult runs `cistern verify`. want is a regular expression for a summary of its result, such as
// "faulty: 95 records; 5 missing in mqtt/0 10-14".
func (s *offlineSite) wantResult(want string, args ...string) {
	s.t.Helper()
	r, err := programs.Verify(await.Context(s.t), append(args, "--brokers", s.broker.Addr(), "--site", s.name)...)
	must(s.t, err)
	got := []string{fmt.Sprintf("%s: %d records", r.Outcome, r.Sites[0].Records)}
	for _, f := range r.Sites[0].Findings {
		text := string(f.Kind)
		if f.Records > 0 {
			text = fmt.Sprintf("%d %s in %s %d-%d", f.Records, f.Kind, filepath.Dir(f.Log), f.First, f.Last)
		}
		got = append(got, text)
	}
	if summary := strings.Join(got, "; "); !regexp.MustCompile("^" + want + "$").MatchString(summary) {
		s.t.Errorf("cistern verify: got %q, want %q\n%+v %q", summary, want, r.Sites[0], r.Unread)
	}
}

// carryTwice drains two copies, from different gateways if there are several, and then restores the uplink. It
// calls between after each copy.
func (s *offlineSite) carryTwice(age time.Duration, between func()) {
	for round := range 2 {
		s.produce(age)
		s.carry(s.Gateways[round%len(s.Gateways)])
		s.wantAllOnce(fmt.Sprint("after copy ", round+1))
		between()
	}
	s.produce(age)
	s.reconnect()
	s.wantAllOnce("after the uplink has returned")
	s.wantVerified(fmt.Sprintf("complete: %d records", s.ledger.Tally().Acked))
}

func TestCarry(t *testing.T) {
	t.Parallel()
	b := startBroker(t, nil)
	for name, gateways := range map[string]int{"standalone": 1, "member": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startOfflineSite(t, b, gateways)
			// The copy must not inherit this.
			if out, err := s.Gateways[0].Run("config", "set", "downlink.topic=commands.{site}", `downlink.allow=["#"]`, "--yes"); err != nil {
				t.Fatalf("config set: %v\n%s", err, out)
			}
			s.awaitReady()
			s.carryTwice(0, func() {})
		})
	}
}
