package broker

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// TestDocumentedRequests checks that REQUESTS.md lists exactly the requests and versions that the server
// offers.
func TestDocumentedRequests(t *testing.T) {
	s := New(Config{Listener: Listener{Address: "127.0.0.1:0"}, Image: metadata.NewImage, Self: func() metadata.NodeID { return 1 }, Logger: slog.New(slog.DiscardHandler)})
	if err := s.Listen(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- s.Run(ctx) }()
	defer func() { cancel(); <-ended }()
	client, err := kgo.NewClient(kgo.SeedBrokers(s.Addr().String()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	resp, err := kmsg.NewPtrApiVersionsRequest().RequestWith(await.Context(t), client)
	if err != nil {
		t.Fatal(err)
	}
	var offered []string
	for _, k := range resp.ApiKeys {
		versions := fmt.Sprint(k.MinVersion)
		if k.MaxVersion > k.MinVersion {
			versions += fmt.Sprintf("–%d", k.MaxVersion)
		}
		offered = append(offered, fmt.Sprintf("| %s | %s |", kmsg.Key(k.ApiKey).Name(), versions))
	}
	doc, err := os.ReadFile("REQUESTS.md")
	if err != nil {
		t.Fatal(err)
	}
	documented := regexp.MustCompile(`(?m)^\| [A-Za-z]+ \| [0-9–]+ \|`).FindAllString(string(doc), -1)
	slices.Sort(offered)
	slices.Sort(documented)
	if diff := cmp.Diff(offered, documented); diff != "" {
		t.Errorf("requests in REQUESTS.md (-want +got):\n%s", diff)
	}
}
