//go:build e2e

package dispatch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/bridge/downlink"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// A site's behavior is the first letter of its name.
const (
	commits   = 'c'
	rollsBack = 'b'
	rejects   = 'r' // only its receipt says so, as with a wrong key
	isStuck   = 'k' // it starts the rollout, and then falls silent
	isSilent  = 's' // it counts as online
	isOffline = 'o'
	hasFailed = 'f' // at its previous change, and commits this one
	isUnknown = 'u' // Kafka has no topic for it
)

func reportRecord(name string, changes ...configdata.Outcome) *kgo.Record {
	r := api.Report{Version: api.ReportVersion, Site: name, Gateway: "g", Time: time.Now(), NextSeconds: 3600, Uplink: status.UplinkUp, Changes: changes}
	if name[0] == isOffline {
		r.NextSeconds = 0
	}
	value, _ := json.Marshal(&r)
	return &kgo.Record{Topic: metadata.StatusStream, Key: []byte(r.Key()), Value: value}
}

// respond returns what a site produces after a request, whose payload is only its revision.
func respond(request *kgo.Record) []*kgo.Record {
	name := strings.TrimPrefix(request.Topic, "cistern.commands.")
	revision, _ := strconv.ParseInt(string(request.Value), 10, 64)
	receipt := downlink.Receipt{Site: name, State: downlink.Delivered}
	receipt.Response, _ = json.Marshal(configdata.Outcome{Revision: revision, State: configdata.RollingOut})
	var records []*kgo.Record
	switch name[0] {
	case isSilent, isOffline:
		return nil
	case rejects:
		receipt = downlink.Receipt{Site: name, State: downlink.Rejected, Reason: "not signed"}
	case commits, hasFailed:
		records = append(records, reportRecord(name, configdata.Outcome{Revision: revision, State: configdata.Committed}))
	case rollsBack:
		records = append(records, reportRecord(name, configdata.Outcome{Revision: revision, State: configdata.RolledBack, Reason: "no traffic"}))
	}
	for _, h := range request.Headers {
		if h.Key == record.HeaderReceipt {
			receipt.ID = string(h.Value)
		}
	}
	value, _ := json.Marshal(receipt)
	return append(records, &kgo.Record{Topic: metadata.ReceiptsStream + "." + name, Key: []byte(downlink.ReceiptKey(name, receipt.ID)), Value: value})
}

// startSites simulates one site for each letter. They don't check requests, which package rollout does.
func startSites(t *testing.T, letters string) (sites []*Site) {
	topics := []string{metadata.StatusStream}
	var commandTopics []string
	var reports []*kgo.Record
	for i, letter := range letters {
		name := fmt.Sprintf("%c%d", letter, i)
		site := &Site{Config: config.Default()}
		site.Config.Gateway.Site = name
		sites = append(sites, site)
		if letter != isUnknown {
			commandTopics = append(commandTopics, "cistern.commands."+name)
			topics = append(topics, metadata.ReceiptsStream+"."+name)
		}
		if letter == hasFailed {
			reports = append(reports, reportRecord(name, configdata.Outcome{Revision: 1, State: configdata.RolledBack}))
		} else {
			reports = append(reports, reportRecord(name))
		}
	}
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, append(topics, commandTopics...)...))
	await.NoError(t, err)
	t.Cleanup(cluster.Close)
	for _, s := range sites {
		s.Config.Uplink.Kafka.Brokers = cluster.ListenAddrs()
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.ConsumeTopics(commandTopics...))
	await.NoError(t, err)
	await.NoError(t, client.ProduceSync(t.Context(), reports...).FirstErr())
	stopped := make(chan struct{})
	t.Cleanup(func() { <-stopped; client.Close() })
	go func(ctx context.Context) {
		defer close(stopped)
		for ctx.Err() == nil {
			for request := range client.PollFetches(ctx).RecordsAll() {
				client.ProduceSync(ctx, respond(request)...)
			}
		}
	}(t.Context())
	return sites
}

func TestWaves(t *testing.T) {
	for _, test := range []struct {
		sites   string
		toUsers bool
		waves   string // the letters of the sites in each
		stopped error
	}{
		{sites: "occccccc", waves: "c cccc cc o"},
		{sites: "bcco", waves: "b", stopped: ErrFailed},
		{sites: "rcco", waves: "r", stopped: ErrFailed},
		{sites: "cccbccco", waves: "c ccbc", stopped: ErrFailed},
		{sites: "fcc", waves: "c cf"},
		{sites: "ucc", waves: "u c c"},
		{sites: "kcc", waves: "k", stopped: ErrUndecided},
		{sites: "scco", waves: "s c c o"},
		{sites: "ssscc", waves: "s s s", stopped: ErrSilent},
		{sites: "cssssco", waves: "c ssss", stopped: ErrSilent},
		{sites: "oooo", waves: "o o o", stopped: ErrSilent},
		{sites: "rcso", toUsers: true, waves: "rcso"},
	} {
		t.Run(test.sites, func(t *testing.T) {
			t.Parallel()
			r := &Rollout{Sites: startSites(t, test.sites), ToUsers: test.toUsers, Timeout: time.Second, OnDone: func([]*Site) {}}
			var waves []string
			r.Wait = await.Limit
			r.OnSent = func(wave []*Site) {
				letters := ""
				for _, s := range wave {
					letters += s.Name()[:1]
				}
				waves = append(waves, letters)
			}
			r.Seal = func(s *Site) ([]byte, error) { return fmt.Append(nil, r.Revision), nil }
			if strings.ContainsAny(test.sites, "sk") || test.stopped == ErrSilent { //nolint:errorlint // it is the expected value
				r.Wait = 5 * time.Second // all of it passes
			}
			defer Follow(t.Context(), r.Sites)()
			err := r.Run(await.Context(t))
			if diff := cmp.Diff(strings.Fields(test.waves), waves); diff != "" || !errors.Is(err, test.stopped) {
				t.Errorf("got %v, want %v; waves (-want +got):\n%s", err, test.stopped, diff)
			}
			if sent := len(strings.ReplaceAll(strings.ReplaceAll(test.waves, " ", ""), "u", "")); len(r.Sites)-countUnsent(r.Sites) != sent {
				t.Errorf("%d sites were not sent the request, want all but %d", countUnsent(r.Sites), sent)
			}
		})
	}
}

func countUnsent(sites []*Site) (n int) {
	for _, s := range sites {
		if !s.IsSent {
			n++
		}
	}
	return n
}
