package fakekafka

import (
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/gossip/base/await"
)

// start starts a broker that runs until the test finishes or stop is called.
func start(t *testing.T, o Options) (address string, stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ready, done := make(chan string, 1), make(chan error, 1)
	go func() { done <- Serve(ctx, o, func(a string) { ready <- a }) }()
	select {
	case address = <-ready:
	case err := <-done:
		t.Fatal(err)
	}
	stopped := false
	stop = func() {
		if stopped {
			return
		}
		stopped = true
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	t.Cleanup(stop)
	return address, stop
}

func produce(t *testing.T, address, topic string, n int) {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.AllowAutoTopicCreation())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for i := range n {
		r := &kgo.Record{Topic: topic, Key: []byte("a/b"), Value: fmt.Appendf(nil, "%d", i)}
		if err := client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestRecordsSurviveRestart(t *testing.T) {
	o := Options{Listen: "127.0.0.1:0", Dir: t.TempDir(), Partitions: 1}
	address, stop := start(t, o)
	produce(t, address, "plant", 7)
	stop()

	address, _ = start(t, o)
	r := NewReader(address)
	var got []string
	err := r.Each(t.Context(), "plant", func(k Record) {
		got = append(got, fmt.Sprintf("%d %s=%s", k.Offset, k.Key, k.Value))
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(got) != 7 || got[0] != "0 a/b=0" || got[6] != "6 a/b=6" {
		t.Errorf("got %q, want 7 records from a/b=0 to a/b=6", got)
	}
	if n, err := r.Count(t.Context(), "plant"); n != 7 || err != nil {
		t.Errorf("Count = %d, %v; want 7", n, err)
	}
	if n, err := r.Count(t.Context(), "never-written"); n != 0 || err != nil {
		t.Errorf("Count of an unknown topic = %d, %v; want 0", n, err)
	}
}

func TestClientsUseAdvertisedAddress(t *testing.T) {
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer proxy.Close()
	address, _ := start(t, Options{Listen: "127.0.0.1:0", Advertise: proxy.Addr().String()})

	accepted := make(chan struct{}, 1)
	go func() {
		if c, err := proxy.Accept(); err == nil {
			c.Close()
			accepted <- struct{}{}
		}
	}()
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.AllowAutoTopicCreation())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	client.Produce(ctx, &kgo.Record{Topic: "plant", Value: []byte("x")}, nil)
	<-accepted
}

func TestServeRejectsNonLoopbackAddress(t *testing.T) {
	err := Serve(t.Context(), Options{Listen: "0.0.0.0:0"}, func(string) { t.Error("the broker is listening on 0.0.0.0") })
	if err == nil {
		t.Error("got no error for 0.0.0.0")
	}
}

// Like Kafka, the broker responds to a Fetch over the quota with a throttle time, and neither an error nor partitions.
func TestQuota(t *testing.T) {
	address, _ := start(t, Options{Listen: "127.0.0.1:0"})
	produce(t, address, "plant", 1)
	client, err := NewReader(address).Client(kgo.ClientID("limited"), kgo.MaxVersions(kversion.V2_8_0()))
	await.NoError(t, err)
	defer client.Close()
	_, err = kadm.NewClient(client).AlterClientQuotas(t.Context(), []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: new("limited")}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "consumer_byte_rate", Value: 1}},
	}})
	await.NoError(t, err)

	req := kmsg.NewPtrFetchRequest()
	req.Topics = []kmsg.FetchRequestTopic{{Topic: "plant", Partitions: []kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()}}}
	resp, err := req.RequestWith(t.Context(), client.SeedBrokers()[0])
	await.NoError(t, err)
	if resp.ThrottleMillis == 0 || resp.ErrorCode != 0 || len(resp.Topics) > 0 {
		t.Errorf("got %+v, want only a throttle time", resp)
	}
	records := 0
	await.NoError(t, NewReader(address).Each(await.Context(t), "plant", func(Record) { records++ }))
	if records != 1 {
		t.Errorf("another client got %d records, want 1", records)
	}
}
