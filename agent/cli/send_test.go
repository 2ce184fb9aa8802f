package cli

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/uplink/sender"
	"cistern/bridge/downlink"
	"cistern/gossip/base/await"
)

// expectRun runs a command in this process. output is a regular expression for stdout and stderr together.
func expectRun(t *testing.T, stdin string, exit int, output string, args ...string) {
	t.Helper()
	var out bytes.Buffer
	got := execute(await.Context(t), args, stdio{strings.NewReader(stdin), &out, &out})
	if got != exit || !regexp.MustCompile(output).MatchString(out.String()) {
		t.Fatalf("%q: got exit code %d\n%s\nwant %d, %s", args, got, &out, exit, output)
	}
}

// kafkaUpstream returns the section for a new upstream.
func kafkaUpstream(t *testing.T) string {
	return fmt.Sprintf("[uplink.kafka]\nbrokers = [%q]\n", startUpstream(t))
}

// startWithDownlink runs a gateway of site plant-7. more is appended to its config, and defines the upstream.
func startWithDownlink(t *testing.T, s *script, more string) (file string) {
	t.Helper()
	file = filepath.Join(s.dir, "cistern.toml")
	text := "[gateway]\nsite = 'plant-7'\n[[mqtt.listener]]\naddress = '127.0.0.1:0'\n[status]\nhttp = ''\nreport = '1s'\n[uplink]\nenvelope = true\n" +
		"[downlink]\ntopic = 'cistern.commands.{site}'\nallow = ['+/set']\n"
	await.NoError(t, os.WriteFile(file, []byte(text+more), 0o644))
	await.NoError(t, s.start(nil))
	await.True(t, func() bool {
		return s.cistern(succeeds, []string{"status", "--json"}) == nil && strings.Contains(s.stdout, `"reading": true`)
	}, "the gateway to read commands")
	return file
}

func TestSend(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	file := startWithDownlink(t, s, kafkaUpstream(t))
	send := func(exit int, output string, args ...string) {
		t.Helper()
		expectRun(t, "from stdin", exit, output, append([]string{"send", "--config", file}, args...)...)
	}
	got := make(chan string, 10)
	address := regexp.MustCompile(`"address": "(127[^"]+)"`).FindStringSubmatch(s.stdout)[1]
	press := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + address).SetClientID("press-7").SetAutoReconnect(false))
	await.Value(t, press.Connect().Done(), "the connection")
	defer press.Disconnect(0)
	await.Value(t, press.Subscribe("press-7/set", 1, func(_ paho.Client, m paho.Message) { got <- string(m.Payload()) }).Done(), "the subscription")

	send(0, `^in Kafka for plant-7, with the id \w{16}\n$`, "press-7/set", "1", "--wait", "0")
	send(0, `^pending at plant-7 [-\d: ]+\ndelivered to press-7 [-\d: ]+\n\z`, "press-7/set", "-", "--device", "press-7")
	send(exitUnknown, `(?m)^{"id":"\w+","site":"plant-7","topic":"press-7/set","state":"unknown","client":"press-7",.*}\ncistern: it is unknown .*QoS 0`, "press-7/set", "3", "--qos", "0", "--json")
	for _, want := range []string{"1", "from stdin", "3"} {
		if payload := await.Value(t, got, "command %s", want); payload != want {
			t.Errorf("the device got %q, want %q", payload, want)
		}
	}
	send(exitRejected, `^note: allow .*\nrejected at plant-7 .*\ncistern: the command is rejected: its topic matches no filter`, "door/open", "")
	send(exitFailed, `no topic "cistern.commands.plant" for the commands of site "plant"\nhint: check --site`, "a/set", "", "--site", "plant")
	send(exitUsage, `the site has no name\nhint: specify it with --site`, "a/set", "", "--site", "default")
	expectRun(t, "", exitUsage, `the site has no name`, "send", "--brokers", "127.0.0.1:1", "a/set", "")
	broker := filepath.Join(t.TempDir(), "broker.toml")
	await.NoError(t, os.WriteFile(broker, []byte("[uplink.mqtt]\nurl = 'mqtt://127.0.0.1:1'"), 0o644))
	expectRun(t, "", exitUsage, `commands need Kafka as the upstream`, "send", "--config", broker, "--site", "plant-7", "a/set", "")
	send(exitUsage, `"a/#" is not a topic`, "a/#", "")
	send(exitUsage, `--expiry is 0s`, "a/set", "", "--expiry", "0")
	await.NoError(t, s.end(os.Interrupt))
	send(exitPending, `^cistern: no receipt yet: the command stays in Kafka until plant-7 fetches it\nhint: .* expires 1h0m after`, "a/set", "", "--wait", "1ms", "--expiry", "1h")
}

// receipts is a fake upstream that returns a fixed list of delivery receipts.
type receipts struct {
	all []downlink.Receipt
}

func (c *receipts) Receipt(context.Context) (r downlink.Receipt, err error) {
	if len(c.all) == 0 {
		return r, context.DeadlineExceeded
	}
	r, c.all = c.all[0], c.all[1:]
	return r, nil
}

func TestReceiptLine(t *testing.T) {
	at := time.Date(2020, 1, 2, 14, 2, 11, 0, time.Local)
	pending := downlink.Receipt{Site: "plant-7", State: downlink.Pending, Time: at}
	delivered := downlink.Receipt{Site: "plant-7", State: downlink.Delivered, Client: "press-7", User: "presses", Time: at.Add(time.Second)}
	expired := downlink.Receipt{Site: "plant-7", State: downlink.Expired, Time: at}
	unknown := downlink.Receipt{Site: "plant-7", State: downlink.Unknown, Time: at}
	declined := downlink.Receipt{Site: "plant-7", State: downlink.Rejected, Client: "press-7", Time: at}
	const first, last = "pending at plant-7 14:02:11", "delivered to press-7 (user presses) 14:02:12"
	for name, test := range map[string]struct {
		all  []downlink.Receipt
		line string
		exit int
	}{
		"repeated": {[]downlink.Receipt{pending, pending, {State: "of a later version"}, delivered}, first + " · " + last, exitOK},
		"expired":  {[]downlink.Receipt{pending, expired}, first + " · expired at plant-7 14:02:11", exitRejected},
		"unknown":  {[]downlink.Receipt{unknown}, "unknown at plant-7 14:02:11", exitUnknown},
		"declined": {[]downlink.Receipt{declined}, "rejected by press-7 14:02:11", exitRejected},
		"waiting":  {[]downlink.Receipt{pending}, first, exitPending},
	} {
		var b strings.Builder
		l := &receiptLine{w: &b, site: "plant-7", isTerminal: true}
		exit := printError(new(strings.Builder), l.follow(t.Context(), &receipts{all: test.all}, new(sender.Command)))
		l.end()
		if got := strings.ReplaceAll(b.String(), "2020-01-02 ", ""); exit != test.exit || !strings.HasSuffix(got, "\r"+test.line+"\x1b[K\n") {
			t.Errorf("%s: got exit code %d and %q", name, exit, got)
		}
	}
	if got := describeReceipt(&delivered, at); got != last {
		t.Errorf("today: got %q", got)
	}
}
