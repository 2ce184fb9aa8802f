//go:build e2e && verify

package kafka

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/downlink"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
)

// simulatedSite commits every request at once, without checking its signature. So the times are those of the command and of
// Kafka; a real site adds its health check to each wave.
type simulatedSite struct {
	key    sitekey.Key
	report api.Report
}

func (s *simulatedSite) reportRecord() *kgo.Record {
	s.report.Time = time.Now()
	value, _ := json.Marshal(&s.report)
	return &kgo.Record{Topic: metadata.StatusStream, Key: []byte(s.report.Key()), Value: value}
}

// respond returns the receipt and the report that follow a request.
func (s *simulatedSite) respond(t *testing.T, request *kgo.Record) []*kgo.Record {
	plain, _ := s.key.Open(request.Value)
	outcome := configdata.Outcome{State: configdata.Committed}
	var err error
	if strings.HasSuffix(string(request.Key), userlist.RequestTopic) {
		var r userlist.Request
		if err = json.Unmarshal(plain, &r); err == nil {
			outcome.Revision, outcome.Label = int64(operator.Revision([]byte(r.Changes[0].Value))), r.Label
		}
		s.report.UserChanges = append(s.report.UserChanges, outcome)
	} else {
		var r siteconfig.ChangeRequest
		err = configdata.Decompress(plain, &r)
		outcome.Revision, outcome.Label = r.Revision, r.Label
		s.report.Changes = append(s.report.Changes, outcome)
		outcome.State = configdata.RollingOut // as a real site responds, so that the command needs the report
	}
	if err != nil {
		t.Errorf("%s: %v", s.report.Site, err)
	}
	receipt := downlink.Receipt{Site: s.report.Site, State: downlink.Delivered}
	receipt.Response, _ = json.Marshal(outcome)
	for _, h := range request.Headers {
		if h.Key == record.HeaderReceipt {
			receipt.ID = string(h.Value)
		}
	}
	value, _ := json.Marshal(receipt)
	return []*kgo.Record{{Topic: s.report.Site + "." + metadata.ReceiptsStream, Key: []byte(downlink.ReceiptKey(s.report.Site, receipt.ID)), Value: value}, s.reportRecord()}
}

// simulate runs sites until the test ends. Their directories and Kafka logins are real.
func (w *workstation) simulate(n int) {
	t := w.t
	sites := map[string]*simulatedSite{} // by command topic
	topics := []string{metadata.StatusStream}
	var commandTopics []string
	for i := range n {
		name := fmt.Sprintf("pump-%03d", i)
		w.addSite(name)
		key, err := sitekey.Load(w.path("sites/" + name + "/site.key"))
		must(t, err)
		commands := "cistern.commands." + name
		sites[commands] = &simulatedSite{key, api.Report{Version: api.ReportVersion, Site: name, Gateway: "gateway-1", Software: "simulated", NextSeconds: 3600,
			Started: time.Now(), Uplink: status.UplinkUp}}
		commandTopics = append(commandTopics, commands)
		topics = append(topics, commands, name+"."+metadata.ReceiptsStream)
	}
	created, err := w.admin.CreateTopics(t.Context(), 1, 1, map[string]*string{"message.timestamp.type": new("LogAppendTime")}, topics...)
	must(t, err)
	must(t, created.Error())
	client, err := kgo.NewClient(kgo.SeedBrokers(w.broker.Addr()), kgo.ConsumeTopics(commandTopics...))
	must(t, err)
	var first []*kgo.Record
	for _, s := range sites {
		first = append(first, s.reportRecord(), &kgo.Record{Topic: s.report.Site + "." + metadata.ReceiptsStream}) // which waits for that topic's leader
	}
	must(t, client.ProduceSync(t.Context(), first...).FirstErr())
	ctx, stop := context.WithCancel(context.Background())
	stopped := make(chan struct{})
	t.Cleanup(func() { stop(); <-stopped; client.Close() })
	go func() {
		defer close(stopped)
		for ctx.Err() == nil {
			for request := range client.PollFetches(ctx).RecordsAll() {
				for _, r := range sites[request.Topic].respond(t, request) {
					client.Produce(ctx, r, nil)
				}
			}
		}
	}()
}

// TestScaleOfManySites prints the time and the memory of the commands for 40 simulated sites, or for CISTERN_SITES.
func TestScaleOfManySites(t *testing.T) {
	n, err := strconv.Atoi(os.Getenv("CISTERN_SITES"))
	if err != nil {
		n = 40
	}
	w := newWorkstation(t)
	w.simulate(n)
	w.write("routes.toml", w.fromGuide("(?s)```toml\n(.*?)```"))
	for _, line := range []string{w.fromGuide(`\$ cistern (config apply .*)`), "user remove sensor-1 --via-kafka --site ~/sites", "fleet --site ~/sites"} {
		r := w.run(0, line)
		t.Logf("%d sites: %.2f s and %s for cistern %s", n, r.took.Seconds(), human.Bytes(r.maxRSS), line)
		if want := fmt.Sprintf("committed at %d of %[1]d sites", n); !strings.Contains(r.stdout+r.stderr, want) && !strings.Contains(r.stdout, fmt.Sprint(n, " committed")) {
			t.Errorf("got\n%s%swant %q", r.stdout, r.stderr, want)
		}
	}
}
