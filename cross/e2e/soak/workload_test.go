//go:build e2e && verify

package soak

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/downlink"
	"cistern/cross/internal/dataset"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

const (
	devices           = 50
	readingsPerSecond = 100
	commandInterval   = time.Second
	keepAlive         = 30 * time.Second

	otherSiteKey       = "other-site"
	otherSitePerSecond = 300
	kafkaPartitions    = 3
)

// workload is the clients of a site and of its Kafka.
type workload struct {
	t      *testing.T
	site   *site
	ledger *rig.Ledger
	kafka  *kgo.Client

	devices     []*device
	stopDevices func()
	stopKafka   func() // ends the commands and the other sites' records
	commands    int    // number of commands that were sent; valid after stopKafka

	mu     sync.Mutex
	logged map[string][]bool // by topic and sequence number: the subscriber has received the message
}

// device publishes readings, and receives the commands on its own topic.
type device struct {
	rig.Device
	mu       sync.Mutex
	commands []int // in the order in which they first arrived
}

func commandTopic(device int) string { return fmt.Sprint("commands/device-", device) }

func startWorkload(t *testing.T, s *site) *workload {
	w := &workload{t: t, site: s, ledger: rig.NewLedger(), logged: map[string][]bool{}}
	var err error
	w.kafka, err = fakekafka.NewReader(s.kafka.Addr()).Client(kgo.AllowAutoTopicCreation(), kgo.AlwaysRetryEOF(), kgo.UnknownTopicRetries(-1))
	must(t, err)
	t.Cleanup(w.kafka.Close)
	_, err = kadm.NewClient(w.kafka).CreateTopic(await.Context(t), kafkaPartitions, 1, nil, metadata.DefaultStream)
	must(t, err)

	w.startSubscriber()
	for i, readings := range dataset.Generate().Split(devices) {
		w.devices = append(w.devices, w.newDevice(i, readings))
	}
	w.startDevices()
	w.fillCommandHistory()
	w.stopKafka = background(t, w.sendCommands, w.writeForOtherSites)
	return w
}

// background runs the tasks until stop is called or the test ends.
func background(t *testing.T, tasks ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for _, task := range tasks {
		running.Go(func() { task(ctx) })
	}
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// clientTLS returns the TLS config of a client that has a certificate for the given name.
func (w *workload) clientTLS(name string) *tls.Config {
	ca, err := os.ReadFile(w.site.ca.File)
	must(w.t, err)
	certFile, keyFile := w.site.ca.Issue(name)
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{certstest.Load(w.t, certFile, keyFile)}}
	config.RootCAs.AppendCertsFromPEM(ca)
	return config
}

// connect connects a client with a persistent session, and subscribes. The session keeps the subscription for the rest of the
// test, so the test fails if the site loses a session.
func (w *workload) connect(options *paho.ClientOptions, filter string) paho.Client {
	client := paho.NewClient(options.SetCleanSession(false).SetKeepAlive(keepAlive).SetMaxReconnectInterval(time.Second))
	connected := client.Connect()
	await.Value(w.t, connected.Done(), "CONNACK")
	must(w.t, connected.Error())
	subscribed := client.Subscribe(filter, 1, nil)
	await.Value(w.t, subscribed.Done(), "SUBACK")
	must(w.t, subscribed.Error())
	return client
}

// options returns the options of a client that tries the gateways in this order.
func options(name string, config *tls.Config, listeners []string) *paho.ClientOptions {
	o := paho.NewClientOptions().SetClientID(name).SetTLSConfig(config)
	for _, address := range listeners {
		o.AddBroker("ssl://" + address)
	}
	return o
}

// listenersFrom returns the gateways' listeners, starting with the one that client number i prefers.
func (w *workload) listenersFrom(i int) []string {
	all := w.site.listeners
	return slices.Concat(all[i%gateways:], all[:i%gateways])
}

// startSubscriber starts a logger of all readings. It prefers a gateway that is restarted.
func (w *workload) startSubscriber() {
	o := options("logger", w.clientTLS("logger"), w.listenersFrom(1))
	o.SetDefaultPublishHandler(func(_ paho.Client, m paho.Message) {
		seq, err := rig.Sequence(m.Payload())
		if err != nil {
			w.t.Errorf("the subscriber received %q: %v", m.Payload(), err)
			return
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		logged := w.logged[m.Topic()]
		for int64(len(logged)) <= seq {
			logged = append(logged, false)
		}
		logged[seq] = true
		w.logged[m.Topic()] = logged
	})
	client := w.connect(o, "shop/#")
	w.t.Cleanup(func() { client.Disconnect(0) })
}

func (w *workload) newDevice(i int, readings *dataset.Set) *device {
	name := fmt.Sprint("device-", i)
	config := w.clientTLS(name)
	w.connect(options(name, config, w.listenersFrom(i)), commandTopic(i)).Disconnect(1000)

	d, next := &device{}, 0
	d.Device = rig.Device{
		ClientID: name, Brokers: w.listenersFrom(i), Ledger: w.ledger, KeepAlive: keepAlive,
		Window: 1, Interval: devices * time.Second / readingsPerSecond, RedialDelay: 200 * time.Millisecond,
		Message: func(number func(string) int64) (string, int64, []byte) {
			reading := readings.At(next)
			next++
			seq := number(reading.Topic())
			return reading.Topic(), seq, reading.Payload(seq)
		},
		Dial: func(address string) (net.Conn, error) {
			return tls.DialWithDialer(&net.Dialer{Timeout: 2 * time.Second}, "tcp", address, config)
		},
		Configure: func(o *paho.ClientOptions) {
			o.SetCleanSession(false).SetDefaultPublishHandler(func(_ paho.Client, m paho.Message) { d.receive(w.t, m) })
		},
	}
	return d
}

func (d *device) receive(t *testing.T, m paho.Message) {
	number, err := strconv.Atoi(string(m.Payload()))
	if err != nil {
		t.Errorf("%s received %q, which is not a command", d.ClientID, m.Payload())
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if !slices.Contains(d.commands, number) { // QoS 1 may repeat a message
		d.commands = append(d.commands, number)
	}
}

func (w *workload) startDevices() {
	var tasks []func(context.Context)
	for i, d := range w.devices {
		tasks = append(tasks, func(ctx context.Context) {
			if retry.Sleep(ctx, time.Duration(i)*time.Second/readingsPerSecond) != nil { // spreads the readings evenly
				return
			}
			if err := d.Run(ctx); err != nil {
				w.t.Error(err)
			}
		})
	}
	w.stopDevices = background(w.t, tasks...)
}

// reconnectDevices returns each device to the gateway that it prefers, so that the measurements of all rounds are comparable.
func (w *workload) reconnectDevices() {
	w.stopDevices()
	w.startDevices()
}

// fillCommandHistory sends more commands than a site remembers. At the usual rate, the history would grow for hours, which looks
// like a leak, and shorter runs would never evict from it.
func (w *workload) fillCommandHistory() {
	const commands, burst = 15_000, 500
	for w.commands < commands {
		for range burst {
			w.sendCommand()
		}
		if !await.Until(func() bool { return w.receivedCommands() == w.commands }) {
			w.t.Fatalf("the devices received %d of the first %d commands", w.receivedCommands(), w.commands)
		}
	}
}

func (w *workload) receivedCommands() (n int) {
	for _, d := range w.devices {
		d.mu.Lock()
		n += len(d.commands)
		d.mu.Unlock()
	}
	return n
}

func (w *workload) sendCommands(ctx context.Context) {
	for retry.Sleep(ctx, commandInterval) == nil {
		w.sendCommand()
	}
}

// sendCommand sends the next numbered command. The devices take turns.
func (w *workload) sendCommand() {
	command := rigtest.Command(strconv.Itoa(w.commands))
	command.Key = []byte(commandTopic(w.commands % len(w.devices)))
	w.produce(command)
	w.commands++
}

func (w *workload) writeForOtherSites(ctx context.Context) {
	const bursts = 10 // per second
	for retry.Sleep(ctx, time.Second/bursts) == nil {
		for i, value := range load.Records(0, otherSitePerSecond/bursts, 128) {
			w.produce(&kgo.Record{Topic: metadata.DefaultStream, Key: fmt.Append(nil, otherSiteKey, i), Value: value})
		}
	}
}

// produce does not wait: the client retries while Kafka is stopped.
func (w *workload) produce(r *kgo.Record) {
	w.kafka.Produce(context.Background(), r, func(_ *kgo.Record, err error) {
		if err != nil && w.t.Context().Err() == nil && !w.t.Failed() {
			w.t.Errorf("writing to %s: %v", r.Topic, err)
		}
	})
}

// finishAndCheck stops the workload and accounts for each message and command.
func (w *workload) finishAndCheck(duration time.Duration) {
	w.stopKafka()
	must(w.t, w.kafka.Flush(await.Context(w.t)))
	w.checkReceipts()
	w.checkCommands()
	w.stopDevices()
	w.checkSubscriber()
	w.checkKafka(duration)
}

// eachRecord reads a topic. There is no timeout, because the topic may have the records of days.
func (w *workload) eachRecord(topic string, visit func(fakekafka.Record)) error {
	return fakekafka.NewReader(w.site.kafka.Addr()).Each(w.t.Context(), topic, visit)
}

func (w *workload) checkReceipts() {
	var final map[string][]downlink.Receipt
	await.Until(func() bool {
		final = map[string][]downlink.Receipt{}
		must(w.t, w.eachRecord(metadata.ReceiptsStream+"."+rig.CommandSite, func(record fakekafka.Record) {
			var r downlink.Receipt
			must(w.t, json.Unmarshal(record.Value, &r))
			if r.State.IsFinal() {
				final[r.ID] = append(final[r.ID], r)
			}
		}))
		return len(final) >= w.commands
	})
	var wrong []string
	for number := range w.commands {
		receipts := final[strconv.Itoa(number)] // a receipt may repeat: see docs/guides/commands.md
		if len(receipts) == 0 || slices.ContainsFunc(receipts, func(r downlink.Receipt) bool { return r.State != downlink.Delivered }) {
			wrong = append(wrong, fmt.Sprintf("command %d has the final receipts %+v", number, receipts))
		}
	}
	if len(wrong) > 0 {
		w.t.Errorf("%d of %d commands are not reported as delivered. For example, %s", len(wrong), w.commands, wrong[0])
	}
}

func (w *workload) checkCommands() {
	for i, d := range w.devices {
		var want []int
		for number := i; number < w.commands; number += len(w.devices) {
			want = append(want, number)
		}
		d.mu.Lock()
		if !slices.Equal(d.commands, want) {
			w.t.Errorf("%s received the commands %v, want %v", d.ClientID, d.commands, want)
		}
		d.mu.Unlock()
	}
}

func (w *workload) checkSubscriber() {
	var missing []string
	if !await.Until(func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		missing = nil
		w.ledger.EachAcked(func(topic string, seq int64) {
			if logged := w.logged[topic]; seq >= int64(len(logged)) || !logged[seq] {
				missing = append(missing, fmt.Sprint(topic, " number ", seq))
			}
		})
		return len(missing) == 0
	}) {
		w.t.Errorf("the subscriber missed %d acknowledged messages, for example %s", len(missing), missing[0])
	}
}

func (w *workload) checkKafka(duration time.Duration) {
	w.site.awaitView("all records to be drained", (*rig.View).Drained)
	r, err := w.ledger.Compare(func(visit func(string, []byte)) error {
		return w.eachRecord(metadata.DefaultStream, func(record fakekafka.Record) {
			if !strings.HasPrefix(record.Key, otherSiteKey) {
				visit(record.Key, record.Value)
			}
		})
	})
	must(w.t, err)
	w.t.Logf("%d messages were acknowledged. Kafka has %d, including %d whose PUBACK was lost: %d lost, %d duplicated, %d out of order, %d invented. %d commands were sent.",
		r.Acked, r.Arrived, r.ArrivedUnacked, r.Lost, r.Duplicated, r.Reordered, r.Invented, w.commands)
	if !r.OK() {
		w.t.Errorf("the first fault: %s", r.Example)
	}
	// The failures block some devices for a part of the time, but a site that hardly accepts anything must not pass.
	if least := int64(duration.Seconds() * readingsPerSecond * 0.8); r.Acked < least {
		w.t.Errorf("%d messages were acknowledged, want at least %d", r.Acked, least)
	}
}
