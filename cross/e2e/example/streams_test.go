//go:build verify

package example

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// These must match streams/CountReadings.java.
const (
	jobGroup         = "count-readings"
	repartitionTopic = jobGroup + "-by-device-repartition"
	window           = 10 * time.Second
)

const (
	consumersGuide = "../guides/consumers.md"
	metersPerSite  = 24 // enough that the sites share partitions after the repartition
)

// The test follows the guide's rule for when a window is final, and compares the job's output once, while the
// meters keep publishing.
func TestStreamsJobIsExactThroughOutage(t *testing.T) {
	startKafka(t)
	client := kafkaClient(t)
	admin := kadm.NewClient(client)
	// The first site writes to 1 of these 12 partitions. The second creates its own topic, while the job runs.
	created, err := admin.CreateTopics(await.Context(t), 12, 1, nil, "plant-1.mqtt", "devices", "joined", "counts")
	must(t, err)
	must(t, created.Error())

	online := startPlant(t, "plant-1")
	online.awaitRound(time.Now()) // these readings are older than the table's rows
	for _, site := range []string{"plant-1", "plant-2"} {
		for _, meter := range meters(site) {
			row := &kgo.Record{Topic: "devices", Key: []byte(meter), Value: []byte(lineOf(meter))}
			must(t, client.ProduceSync(await.Context(t), row).FirstErr())
		}
	}
	startJob(t, "kafka:9092")
	counts := follow(t, "counts")
	counts.awaitWindow(online, time.Time{})
	offline := startPlant(t, "plant-2")
	counts.awaitWindow(offline, time.Time{})

	online.publishBadPayloads()
	offline.uplink.Cut()
	cut := time.Now()
	monthOld := reading{meters("plant-2")[0], cut.Add(-30 * 24 * time.Hour).UnixMilli()}
	offline.send(monthOld) // as if the outage had been that long
	counts.awaitWindow(online, cut.Add(3*window))
	if out, err := runGuideScript(t, cut, cut.Add(window), cut.Add(window), "exit 99"); err == nil || !strings.HasSuffix(err.Error(), " 99") {
		t.Fatalf("the guide's script did not wait for the offline site: %v\n%s", err, out)
	}
	offline.reconnect()
	t.Logf("the outage took %s", time.Since(cut).Round(time.Second))
	counts.awaitWindow(offline, cut.Add(3*window))

	for _, p := range []*plant{online, offline} {
		p.send(p.readings()[0]) // a device's resend
		p.run("drain", "replay", "--since", "beginning")
	}

	end := time.Now().Truncate(window).Add(window)
	online.awaitRound(end)
	offline.awaitRound(end)
	if out, err := runGuideScript(t, cut, end, time.Now(), "command sleep 0.5"); err != nil {
		t.Fatalf("the guide's script: %v\n%s", err, out)
	}
	awaitCommitted(t, admin, jobGroup, "plant-1.mqtt", "plant-2.mqtt")
	awaitCommitted(t, admin, jobGroup, repartitionTopic)

	checkResults(t, slices.Concat(online.readings(), offline.readings()), end, follow(t, "joined").readToEnd(admin), counts.readToEnd(admin))
}

// startJob runs streams/run.sh with the libraries that are installed.
func startJob(t *testing.T, args ...string) *rig.Process {
	t.Setenv("JAVA_TOOL_OPTIONS", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Djava.io.tmpdir="+t.TempDir()) // by default, it holds the job's state
	return start(t, example+"streams/run.sh", append(args, libraries+"/streams")...)
}

// checkResults compares the job's output with the readings from before end.
func checkResults(t *testing.T, readings []reading, end time.Time, joined, counts []*kgo.Record) {
	wantLines, perWindow := map[reading][]string{}, map[string]int{}
	for _, r := range readings {
		at := time.UnixMilli(r.Time)
		if isResend := wantLines[r] != nil; at.Before(end) && !isResend {
			wantLines[r] = []string{lineOf(r.Device)}
			perWindow[r.Device+"@"+at.Truncate(window).UTC().Format(time.RFC3339)]++
		}
	}
	t.Logf("%d readings in %d windows", len(wantLines), len(perWindow))

	gotLines := map[reading][]string{}
	for _, record := range joined {
		var r struct {
			reading
			Line string
		}
		must(t, json.Unmarshal(record.Value, &r))
		if r.Time < end.UnixMilli() {
			gotLines[r.reading] = append(gotLines[r.reading], r.Line)
		}
	}
	if diff := cmp.Diff(wantLines, gotLines); diff != "" {
		t.Errorf("joined (-want +got):\n%s", diff)
	}

	wantCounts, gotCounts := map[string]string{}, map[string]string{}
	for key, n := range perWindow {
		wantCounts[key] = fmt.Sprint(n)
	}
	for _, record := range counts {
		if _, start := windowOf(t, record); start.Before(end) {
			gotCounts[string(record.Key)] = string(record.Value)
		}
	}
	if diff := cmp.Diff(wantCounts, gotCounts); diff != "" {
		t.Errorf("counts (-want +got):\n%s", diff)
	}
}

func TestGuideQuotesStreamsJob(t *testing.T) {
	job := strings.Join(strings.Fields(read(t, "streams/CountReadings.java")), " ")
	if quote := guideBlock(t, "java"); !strings.Contains(job, strings.Join(strings.Fields(quote), " ")) {
		t.Errorf("the job does not contain\n%s", quote)
	}
}

// guideBlock returns the guide's code block in the given language.
func guideBlock(t *testing.T, language string) string {
	t.Helper()
	found := regexp.MustCompile("(?s)```" + language + "\n(.*?)```").FindStringSubmatch(read(t, consumersGuide))
	if found == nil {
		t.Fatalf("the guide has no %s block", language)
	}
	return found[1]
}

// runGuideScript runs the script that waits until a day is complete, with other times. The command sleep replaces
// its pause.
func runGuideScript(t *testing.T, since, until, completeUpTo time.Time, sleep string) ([]byte, error) {
	script := strings.NewReplacer(
		"2027-01-01T00:00Z", since.UTC().Format(time.RFC3339),
		"2027-01-02T00:00Z", until.UTC().Format(time.RFC3339),
		"2027-01-02T00:05", completeUpTo.Add(time.Second).UTC().Format("2006-01-02T15:04:05"), // rounded up
		"./daily-job", "true",
	).Replace(guideBlock(t, "sh"))
	functions := fmt.Sprintf("cistern() { %q \"$@\" --brokers kafka:9092; }\nsleep() { %s; }\n", cistern, sleep)
	cmd := exec.CommandContext(await.Context(t), "sh", "-c", functions+script)
	cmd.Stderr = os.Stderr
	return cmd.Output()
}

// awaitCommitted waits until the job has processed all records that the topics have now.
func awaitCommitted(t *testing.T, admin *kadm.Client, group string, topics ...string) {
	t.Helper()
	ends := endOffsets(t, admin, topics...)
	await.True(t, func() bool {
		committed, err := admin.FetchOffsets(await.Context(t), group)
		caughtUp := err == nil
		ends.Each(func(end kadm.ListedOffset) {
			c, _ := committed.Lookup(end.Topic, end.Partition)
			caughtUp = caughtUp && max(0, c.At) >= end.Offset
		})
		return caughtUp
	}, "the job to process %v", topics)
}

func endOffsets(t *testing.T, admin *kadm.Client, topics ...string) kadm.ListedOffsets {
	t.Helper()
	ends, err := admin.ListEndOffsets(await.Context(t), topics...)
	must(t, err)
	must(t, ends.Error())
	return ends
}

// kafkaClient returns a client that places keys as Kafka's Java producer does.
func kafkaClient(t *testing.T, options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers("kafka:9092"))...)
	must(t, err)
	t.Cleanup(client.Close)
	return client
}

// follower reads the committed records of an output topic.
type follower struct {
	t       *testing.T
	topic   string
	client  *kgo.Client
	records []*kgo.Record
	next    map[int32]int64 // by partition
}

func follow(t *testing.T, topic string) *follower {
	client := kafkaClient(t, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())
	return &follower{t: t, topic: topic, client: client, next: map[int32]int64{}}
}

func (f *follower) readUntil(done func() bool, event string) {
	f.t.Helper()
	ctx := await.Context(f.t)
	for !done() {
		if ctx.Err() != nil {
			f.t.Fatalf("still waiting for %s in %s", event, f.topic)
		}
		f.client.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			f.next[r.Partition] = r.Offset + 1
			if !r.Attrs.IsControl() {
				f.records = append(f.records, r)
			}
		})
	}
}

// readToEnd returns all records that the topic has now.
func (f *follower) readToEnd(admin *kadm.Client) []*kgo.Record {
	f.t.Helper()
	for _, end := range endOffsets(f.t, admin, f.topic)[f.topic] {
		f.readUntil(func() bool { return f.next[end.Partition] >= end.Offset }, "the last record")
	}
	return f.records
}

// awaitWindow waits for a count from the plant, in a window that starts after the given time.
func (f *follower) awaitWindow(p *plant, after time.Time) {
	f.t.Helper()
	f.readUntil(func() bool {
		return slices.ContainsFunc(f.records, func(r *kgo.Record) bool {
			meter, start := windowOf(f.t, r)
			return strings.HasPrefix(meter, p.site) && start.After(after)
		})
	}, "a window of "+p.site)
}

func windowOf(t *testing.T, count *kgo.Record) (meter string, start time.Time) {
	meter, text, _ := strings.Cut(string(count.Key), "@")
	start, err := time.Parse(time.RFC3339, text)
	must(t, err)
	return meter, start
}

type reading struct {
	Device string `json:"device"`
	Time   int64  `json:"time"`
}

func meters(site string) (names []string) {
	for n := range metersPerSite {
		names = append(names, fmt.Sprintf("%s-meter-%d", site, n))
	}
	return names
}

func lineOf(meter string) string { return "line of " + meter }

// plant is a standalone gateway with its own uplink, and meters that each publish a reading per second.
type plant struct {
	*rig.Gateway
	t       *testing.T
	site    string
	uplink  *rig.Uplink
	publish func(topic, format string, args ...any)

	mu    sync.Mutex
	acked []reading
}

func startPlant(t *testing.T, site string) *plant {
	p := startIdlePlant(t, site, "")
	var running sync.WaitGroup
	running.Go(func() { p.runMeters(t.Context()) })
	t.Cleanup(running.Wait)
	return p
}

// startIdlePlant starts only the gateway, with more added to its config.
func startIdlePlant(t *testing.T, site, more string) *plant {
	uplink, err := rig.NewUplink()
	must(t, err)
	t.Cleanup(uplink.Close)
	dir := publicDir(t)
	config := fmt.Sprintf("[uplink.kafka]\nbrokers = ['kafka:9092']\ntopic = '{site}.{stream}'\n[uplink.proxy]\nurl = 'http://%s'\n", uplink.Address())
	g, err := rig.NewGateway(cistern, dir, filepath.Join(dir, "data"), "", config+more)
	must(t, err)
	must(t, g.Set("gateway", "site", site))
	must(t, g.Set("status", "report", "1s")) // "complete up to" advances with each report
	p := &plant{Gateway: g, t: t, site: site, uplink: uplink}
	p.reconnect()
	must(t, g.Start(await.Context(t)))
	t.Cleanup(g.Kill)
	must(t, g.AwaitStatus(await.Context(t), func(d *api.Document) bool { return len(d.MQTT.Listeners) > 0 }))
	p.publish = deviceAt(t, g.Address)
	return p
}

// run runs a command against the gateway, and logs its output.
func (p *plant) run(args ...string) {
	p.t.Helper()
	out, err := p.Run(args...)
	must(p.t, err)
	p.t.Log(p.site, strings.TrimSpace(out))
}

func (p *plant) reconnect() {
	p.uplink.RestoreRoute(rig.HTTPProxy(func(address string) (net.Conn, error) { return net.Dial("tcp", address) }))
}

func (p *plant) runMeters(ctx context.Context) {
	for ticks := time.Tick(time.Second); ctx.Err() == nil; <-ticks {
		now := time.Now().UnixMilli()
		for _, meter := range meters(p.site) {
			p.send(reading{meter, now})
		}
	}
}

// send publishes a reading. All meters share an MQTT topic, so the record's key is of no use to the job.
func (p *plant) send(r reading) {
	payload, _ := json.Marshal(r)
	p.publish("readings", "%s", payload)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.acked = append(p.acked, r)
}

func (p *plant) readings() []reading {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.acked)
}

// awaitRound waits until the gateway has acknowledged all readings from before the given time, and a later one.
func (p *plant) awaitRound(after time.Time) {
	await.True(p.t, func() bool {
		return slices.ContainsFunc(p.readings(), func(r reading) bool { return r.Time >= after.UnixMilli() })
	}, "readings of %s", p.site)
}

// publishBadPayloads publishes what the job must skip.
func (p *plant) publishBadPayloads() {
	now := time.Now()
	for _, payload := range []string{
		"", picture, `{"device":`, `[1]`, `{"device":7,"time":1}`, `{"device":"a","time":"noon"}`,
		`{"device":"a","time":-5}`,
		fmt.Sprintf(`{"device":"a","time":%d}`, now.AddDate(1, 0, 0).UnixMilli()),
		fmt.Sprintf(`{"device":%q,"time":%d}`, strings.Repeat("a", 600_000), now.UnixMilli()),
	} {
		p.publish("readings", "%s", payload)
	}
}
