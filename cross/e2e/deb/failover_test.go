//go:build verify

package deb

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"golang.org/x/sync/errgroup"

	"cistern/cross/internal/dataset"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
)

var dataFile = flag.String("data", "", dataset.FlagUsage)

const (
	virtualIP = "10.7.0.10" // outside the range of serveDHCP
	vipName   = siteDir + "-vip.local"
)

// Three cards from Imager boot and form a site, and the command that the third one has printed sets a virtual IP.
// Devices publish to that over TLS while its owner loses power. Apache Kafka then has every reading.
func TestDevicesFailOver(t *testing.T) {
	readings, err := dataset.Load(*dataFile)
	must(t, err)
	d := newWorkstation(t)
	d.serveDHCP()
	kafka := d.serveApacheKafka()
	pis, out := map[string]*container{}, ""
	for n, args := range []string{brokerAddress, "", ""} {
		name := fmt.Sprint("pi-", n+1)
		pis[name] = newContainer(d, n+1)
		putFiles(t, pis[name].drive(), imagerCard(name, nobodysKey))
		if out = pis[name].cardWith(debFile(t, older, "amd64"), args); strings.Contains(out, "Warning") {
			t.Errorf("got a warning:\n%s", out)
		}
	}
	laptop := newLaptopContainer(d)
	for _, pi := range pis {
		pi.boot(true)
	}
	for _, pi := range pis {
		pi.awaitReady()
		pi.awaitCloudInit()
		pi.run(until("cistern partitions | grep '^mqtt/0 .* 3 of 3'"))
	}

	setVIP := "cd " + clone + "; " + printed(t, out, "go run ./agent/cistern config set")
	d.run(strings.Replace(setVIP, "ADDRESS", "10.8.0.10", 1), "Warning: this gateway can't hold the virtual IP") // a typo
	if log := d.run(strings.Replace(setVIP, "ADDRESS", virtualIP, 1)); strings.Contains(log, "Warning") {
		t.Errorf("got a warning:\n%s", log)
	}
	owner := strings.TrimSpace(pis["pi-1"].run(until("cistern status --wide | grep -Po '^virtual IP.*held by \\K\\S+'")))
	publishOne := strings.Replace(printed(t, out, "mosquitto_pub"), "pi-3.local", vipName, 1)
	laptop.run(until("getent hosts "+vipName) + "; " + publishOne)

	ledger := rig.NewLedger()
	devices, ctx := errgroup.WithContext(within(t, maxStep))
	for n, own := range readings.Split(20) {
		device := tlsDevice{id: fmt.Sprint("machine-", n), workstation: d, ledger: ledger}
		devices.Go(func() error { return device.publish(ctx, own.Readings) })
	}
	must(t, ledger.AwaitAcked(ctx, int64(len(readings.Readings)/3)))
	ledger.ResetWait()
	pis[owner].cutPower()
	must(t, devices.Wait())
	t.Logf("%s has lost power; no device got an acknowledgment for %s", owner, ledger.LongestWait())
	laptop.run("systemctl restart avahi-daemon; " + until("getent hosts "+vipName) + "; " + publishOne) // it had cached the name

	pis[owner].boot(true)
	for _, pi := range pis {
		pi.awaitReady()
		pi.run(until("cistern status | tr '\n' ' ' | grep -q '^All is well.* 0 in backlog'"))
	}
	report := d.run("cd " + clone + "; " + untilKnown(printed(t, out, "go run ./agent/cistern verify")))
	t.Log(report)
	result, err := ledger.Compare(func(visit func(topic string, payload []byte)) error {
		return fakekafka.NewReader(kafka).Each(within(t, maxStep), siteDir+"."+stream, func(r fakekafka.Record) {
			if r.Key != "sensor-1/temp" {
				visit(r.Key, r.Value)
			}
		})
	})
	must(t, err)
	t.Logf("%d readings; %d were sent again, of which %d had been stored", result.Acked, result.Abandoned, result.ArrivedUnacked)
	if !result.OK() || result.Acked != int64(len(readings.Readings)) {
		t.Errorf("got %+v, want each of the %d readings acknowledged, and in Kafka once and in order", result, len(readings.Readings))
	}
	checkContains(t, "cistern verify", report, []string{siteDir, " " + human.Count(result.Arrived+2) + " "})
}

// serveApacheKafka runs a broker at brokerAddress, and returns its address on this host.
func (w *workstation) serveApacheKafka() string {
	broker, address := startApacheKafka(w.t, func(string) string { return brokerAddress })
	w.run("ip link set lo up")
	listener := w.listen(brokerAddress)
	relay := rig.NewUplinkOn(listener)
	w.t.Cleanup(relay.Close)
	relay.Restore(address)
	return broker.Addr()
}

// newLaptopContainer returns a running host with mDNS, MQTT clients, and the CA of the workstation's site.
func newLaptopContainer(d *workstation) *container {
	laptop := newContainer(d, 0)
	laptop.boot(true)
	laptop.awaitCloudInit()
	laptop.run(fmt.Sprintf("mkdir -p %s; cat >%[1]s/ca.pem <<END\n%sEND", d.site, d.run("cat "+siteDir+"/ca.pem")))
	return laptop
}

// cutPower disconnects the container before it kills it, so that its kernel closes no connections. Unlike in a real
// power cut, writes that were not flushed survive: TestThreeSteps loses those.
func (c *container) cutPower() {
	peer := regexp.MustCompile(`@if(\d+):`).FindStringSubmatch(c.run("ip link show type veth"))[1]
	c.workstation.run("ip link set $(ip -o link | sed -n 's/^" + peer + `: \([^@]*\).*/\1/p') nomaster`)
	c.kill()
}

// tlsDevice is a device that connects to the virtual IP, and expects its name in the certificate.
type tlsDevice struct {
	id          string
	workstation *workstation
	ledger      *rig.Ledger
}

// publish sends one reading at a time, until it is acknowledged. Each attempt has its own number in the ledger.
func (d tlsDevice) publish(ctx context.Context, readings []dataset.Reading) error {
	for len(readings) > 0 {
		client, lost, err := d.connect()
		if err != nil {
			if retry.Sleep(ctx, 100*time.Millisecond) != nil {
				return fmt.Errorf("%s has %d readings left: %w", d.id, len(readings), err)
			}
			continue
		}
		for len(readings) > 0 && d.send(ctx, client, lost, readings[0]) {
			readings = readings[1:]
		}
		client.Disconnect(uint(maxStep.Milliseconds())) // a device that leaves without a DISCONNECT is reported as offline
		if ctx.Err() != nil {
			return fmt.Errorf("%s has %d readings left: %w", d.id, len(readings), ctx.Err())
		}
	}
	return nil
}

func (d tlsDevice) send(ctx context.Context, client mqtt.Client, lost <-chan struct{}, r dataset.Reading) (isAcked bool) {
	seq := d.ledger.Next(r.Topic())
	d.ledger.Published(r.Topic(), seq, r.Payload(seq))
	token := client.Publish(r.Topic(), 1, false, r.Payload(seq))
	select {
	case <-token.Done():
		isAcked = token.Error() == nil
	case <-lost:
	case <-ctx.Done():
	}
	if isAcked {
		d.ledger.Acked(r.Topic(), seq)
	} else {
		d.ledger.Abandoned()
	}
	return isAcked
}

func (d tlsDevice) connect() (mqtt.Client, <-chan struct{}, error) {
	read := func(name string) []byte {
		text, _ := os.ReadFile(filepath.Join(d.workstation.site, name)) // without it, the connection fails
		return text
	}
	config := &tls.Config{ServerName: vipName, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(read("ca.pem"))
	dial := func(u *url.URL, _ mqtt.ClientOptions) (c net.Conn, err error) {
		err = d.workstation.inNetwork(func() error {
			c, err = tls.DialWithDialer(&net.Dialer{Timeout: 2 * time.Second}, "tcp", u.Host, config)
			return err
		})
		return c, err
	}
	lost := make(chan struct{})
	client := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("ssl://" + virtualIP + ":8883").SetCustomOpenConnectionFn(dial).
		SetClientID(d.id).SetUsername("admin").SetPassword(strings.TrimSpace(string(read("admin.password")))).
		SetAutoReconnect(false).SetConnectionLostHandler(func(mqtt.Client, error) { close(lost) }))
	token := client.Connect()
	token.Wait()
	return client, lost, token.Error()
}
