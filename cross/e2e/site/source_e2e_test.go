//go:build e2e && verify

package site

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/guarantees"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

const (
	sourceMessages = 3000
	sourceRate     = 500 // messages a second
	sourceKills    = 3
	sourceTopics   = 7
	sourceInFlight = 500 // unacknowledged messages that the broker allows
)

// One gateway of the site subscribes to an external Mosquitto broker. When it is killed,
// another gateway continues with the same client id. No message is lost, and they stay in
// order. A message may be there twice: QoS 1 allows that if the gateway was killed before
// its PUBACK arrived. (15 s)
func TestSourceFailsOverWithoutLoss(t *testing.T) {
	t.Parallel()
	if err := checkRequirements(); err != nil {
		t.Skip(err)
	}
	// Host 1 is the host of the devices. The broker runs there.
	broker := net.JoinHostPort(address(1), mqttPort)
	s := startSite(t, 3, Stream(3, 2)+fmt.Sprintf("\n[[mqtt.source]]\nurl = \"mqtt://%s\"\ntopics = [\"plant/#\"]\nqos = 1\n", broker))
	ctx := t.Context()
	startMosquitto(t, s, broker)
	reader := awaitReader(t, s)
	published := make(chan error, 1)
	go func() { published <- publishTo(ctx, s, broker) }()
	var publishedAtKill []int64
	for range sourceKills {
		time.Sleep(sourceMessages * time.Second / sourceRate / (sourceKills + 1)) // spread over the delivery
		was := reader
		was.Kill()
		killed := time.Now()
		publishedAtKill = append(publishedAtKill, s.Ledger.Tally().Published)
		reader = awaitReader(t, s)
		t.Logf("%s subscribed %s after %s was killed", reader.Gateway.Name, rounded(time.Since(killed)), was.Gateway.Name)
		must(t, was.Start(ctx))
	}
	must(t, <-published)
	var v rig.Result
	await.Until(func() bool { // the broker may still be delivering
		var err error
		v, err = s.Ledger.Compare(func(visit func(string, []byte)) error {
			return fakekafka.NewReader(s.Upstream.Address()).Each(ctx, stream, func(r fakekafka.Record) { visit(r.Key, r.Value) })
		})
		must(t, err)
		return v.Lost == 0
	})
	t.Logf("%d messages, %d duplicates after %d kills", v.Published, v.Duplicated, sourceKills)
	if v.Lost != 0 || v.Reordered != 0 || v.Invented != 0 || v.Acked != sourceMessages {
		t.Errorf("%d published, %d lost, %d out of order, %d invented; %s", v.Acked, v.Lost, v.Reordered, v.Invented, v.Example)
	}
	if numbers := notInFlight(v.Faults, publishedAtKill); len(numbers) > 0 {
		t.Errorf("the messages %v arrived twice, which %s does not cover; the kills were after %v messages", numbers, guarantees.SourceResends, publishedAtKill)
	}
}

// notInFlight returns the numbers of the duplicated messages that cannot have been in flight during a kill.
// The messages in flight during one kill were published before it and are at most sourceInFlight apart.
func notInFlight(faults []rig.Fault, publishedAtKill []int64) (numbers []int64) {
	for _, f := range faults {
		if f.Kind == rig.Duplicated {
			line := int64(f.Topic[len(f.Topic)-1] - '0')
			numbers = append(numbers, (f.Seq-1)*sourceTopics+line)
		}
	}
	slices.Sort(numbers)
	for _, published := range publishedAtKill {
		if len(numbers) > 0 {
			end := min(published, numbers[0]+sourceInFlight)
			numbers = slices.DeleteFunc(numbers, func(n int64) bool { return n < end })
		}
	}
	return numbers
}

func startMosquitto(t *testing.T, s *Site, broker string) {
	t.Helper()
	binary, err := exec.LookPath("mosquitto")
	if err != nil {
		if binary, err = exec.LookPath("/usr/sbin/mosquitto"); err != nil {
			t.Skip("needs mosquitto (Debian package mosquitto)")
		}
	}
	config := filepath.Join(t.TempDir(), "mosquitto.conf")
	must(t, os.WriteFile(config, fmt.Appendf(nil,
		"listener %s %s\nallow_anonymous true\npersistence false\nmax_queued_messages 0\nmax_inflight_messages %d\n", mqttPort, s.DeviceHost.IP, sourceInFlight), 0o644))
	line := append(s.DeviceHost.commandPrefix(), binary, "-c", config)
	p, err := rig.Start(nil, line[0], line[1:]...)
	must(t, err)
	t.Cleanup(p.Kill)
	await.True(t, func() bool {
		c, err := s.DeviceHost.dial(t.Context(), broker)
		if err == nil {
			c.Close()
		}
		return err == nil
	}, "mosquitto to listen")
}

// awaitReader returns the gateway that reads from the broker. It waits until the broker has
// granted the subscription: earlier messages would not be delivered.
func awaitReader(t *testing.T, s *Site) *Gateway {
	t.Helper()
	var reader *Gateway
	await.True(t, func() bool {
		for _, g := range s.Gateways {
			if !g.Running() {
				continue
			}
			if d, err := g.quickStatus(t.Context()); err == nil && len(d.Sources) == 1 && isSubscribed(&d.Sources[0]) {
				reader = g
			}
		}
		return reader != nil
	}, "a gateway with a subscription at the broker")
	return reader
}

func isSubscribed(s *api.Source) bool {
	return s.Connected && len(s.Subscriptions) > 0 && !slices.ContainsFunc(s.Subscriptions, func(f status.BridgeSubscription) bool { return !f.Granted })
}

// publishTo publishes numbered messages to the broker, over one connection.
func publishTo(ctx context.Context, s *Site, broker string) error {
	o := mqtt.NewClientOptions().AddBroker("tcp://" + broker).SetClientID("publisher").SetAutoReconnect(false)
	o.SetCustomOpenConnectionFn(func(u *url.URL, _ mqtt.ClientOptions) (net.Conn, error) {
		return s.DeviceHost.dial(ctx, u.Host)
	})
	client := mqtt.NewClient(o)
	if t := client.Connect(); t.Wait() && t.Error() != nil {
		return t.Error()
	}
	defer client.Disconnect(100)
	pace := time.NewTicker(time.Second / sourceRate)
	defer pace.Stop()
	for sent := range sourceMessages {
		<-pace.C
		topic := fmt.Sprintf("plant/line%d", sent%sourceTopics)
		seq := s.Ledger.Next(topic)
		payload := fmt.Appendf(nil, `{"seq":%d}`, seq)
		s.Ledger.Published(topic, seq, payload)
		t := client.Publish(topic, 1, false, payload)
		if !t.WaitTimeout(20*time.Second) || t.Error() != nil {
			return fmt.Errorf("message %d of %s: %w", seq, topic, t.Error())
		}
		s.Ledger.Acked(topic, seq)
	}
	return nil
}
