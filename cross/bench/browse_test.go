package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// BenchmarkPublishWhileBrowsing measures how much the web UI's searches delay a device that waits for each
// PUBACK. The gateway has a million messages on 100,000 topics, and four browsers search all of them without a
// pause. Each iteration measures with and without the browsers, and the result is the ratio:
//
//	go test -run '^$' -bench PublishWhileBrowsing -benchtime 10x ./cross/bench
func BenchmarkPublishWhileBrowsing(b *testing.B) {
	const topics, messages, browsers, period = 100_000, 1_000_000, 4, 2 * time.Second
	binaries, err := rig.BuildBinaries(b.Context(), b.TempDir())
	await.NoError(b, err)
	site, err := rig.StartSite(b.Context(), binaries, "", "")
	await.NoError(b, err)
	defer site.Close()
	site.Uplink.Cut()
	device := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + site.Gateway.Address))
	complete := func(t paho.Token) {
		t.Wait()
		await.NoError(b, t.Error())
	}
	complete(device.Connect())
	defer device.Disconnect(0)
	for i := range messages {
		t := device.Publish(fmt.Sprintf("plant/line-%d/sensor-%d", i%topics/1000, i%topics), 1, false, fmt.Sprintf(`{"n":%d,"celsius":71.3,"state":"running"}`, i))
		if i%5000 == 4999 {
			complete(t)
		}
	}
	measure := func(into *[]time.Duration) {
		for began := time.Now(); time.Since(began) < period; {
			sent := time.Now()
			complete(device.Publish("plant/probe", 1, false, "1"))
			*into = append(*into, time.Since(sent))
		}
	}

	var alone, browsing []time.Duration
	for b.Loop() {
		measure(&alone)
		ctx, stop := context.WithCancel(b.Context())
		var all sync.WaitGroup
		for range browsers {
			all.Go(func() {
				if err := browse(ctx, site.Gateway.WebAddress); ctx.Err() == nil {
					b.Error(err)
				}
			})
		}
		measure(&browsing)
		stop()
		all.Wait()
	}
	slices.Sort(alone)
	slices.Sort(browsing)
	for _, percent := range []int{50, 99} {
		with, without := browsing[len(browsing)*percent/100], alone[len(alone)*percent/100]
		b.ReportMetric(float64(with)/float64(without), fmt.Sprintf("p%d-ratio", percent))
		b.ReportMetric(without.Seconds()*1000, fmt.Sprintf("p%d-alone-ms", percent))
	}
	b.ReportMetric(float64(len(browsing))/float64(len(alone)), "throughput-ratio")
}

// browse requests the topic tree, and the pages of a topic's whole history, until a request fails.
func browse(ctx context.Context, address string) error {
	for next := ""; ; {
		for _, path := range []string{"/api/v1/topics?depth=1", "/api/v1/topics/messages?topic=plant/line-0/sensor-7&before=" + url.QueryEscape(next)} {
			r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+path, nil)
			if err != nil {
				return err
			}
			response, err := http.DefaultClient.Do(r)
			if err != nil {
				return err
			}
			var page struct{ Next string }
			err = json.NewDecoder(response.Body).Decode(&page)
			response.Body.Close()
			if err != nil || response.StatusCode != http.StatusOK {
				return fmt.Errorf("%s: status %d, %v", path, response.StatusCode, err)
			}
			next = page.Next
		}
	}
}
