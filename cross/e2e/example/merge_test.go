//go:build verify

package example

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// mergeStreams is a gateway's config for two kinds of data. Its argument is the number of partitions of the first.
const mergeStreams = `
[[stream]]
name = "mqtt"
partitions = %d
[[stream]]
name = "alarms"
[[mqtt.route]]
filter = "alarm/#"
stream = "alarms"
`

func TestMergeIsExactlyOnce(t *testing.T) {
	m := newMerge(t, "merge.streams=mqtt, alarms")
	m.create(7, map[string]string{"retention.ms": "-1", "max.message.bytes": "2097152"}, "merged-alarms") // the job creates the other
	job := m.start()
	m.awaitJoined("merged-mqtt", "merged-alarms") // no site has a topic yet
	readings, alarms := follow(t, "merged-mqtt"), follow(t, "merged-alarms")

	first := startIdlePlant(t, "plant-1", fmt.Sprintf(mergeStreams, 1))
	m.create(3, nil, "plant-3.mqtt") // a site without a gateway, which writes what it likes
	ctx, stop := context.WithCancel(t.Context())
	var devices sync.WaitGroup
	defer devices.Wait()
	defer stop()
	devices.Go(func() { m.runDevices(ctx, first) })
	readings.awaitSite("plant-1")

	// This site has more partitions than any topic that the job has seen or created.
	second := startIdlePlant(t, "plant-2", fmt.Sprintf(mergeStreams, 16))
	devices.Go(func() { m.runDevices(ctx, second) })
	readings.awaitSite("plant-2")
	alarms.awaitSite("plant-2")

	second.uplink.Cut()
	m.publish(second, "skipped", "a gap until the replay")
	second.run("drain", "skip", "--topic", "skipped", "--yes")

	// Only a transaction can keep records without an ID from being merged twice.
	devices.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			m.expect("merged-mqtt", "plant-3/no ID", strconv.Itoa(n))
			record := &kgo.Record{Topic: "plant-3.mqtt", Key: []byte("no ID"), Value: []byte(strconv.Itoa(n))}
			if err := m.client.ProduceSync(await.Context(t), record).FirstErr(); err != nil {
				t.Error(err)
			}
		}
	})
	readings.awaitSite("plant-3")
	m.awaitOpenTransaction("merged-mqtt")
	job.Kill()

	// The forger copies the keys, IDs and site header of records that the job has merged, and of some that it has not.
	for _, r := range follow(t, "plant-1.mqtt").readToEnd(m.admin) {
		m.expect("merged-mqtt", "plant-3/"+string(r.Key), string(r.Value))
		m.client.Produce(t.Context(), &kgo.Record{Topic: "plant-3.mqtt", Key: r.Key, Value: r.Value, Headers: r.Headers}, nil)
	}
	must(t, m.client.Flush(await.Context(t)))
	m.start()
	m.awaitMerged("mqtt", "plant-1") // the other site is still offline

	second.reconnect()
	stop()
	devices.Wait()
	for _, p := range []*plant{first, second} {
		must(t, p.AwaitDrained(await.Context(t), nil))
		p.run("drain", "replay", "--since", "beginning")
	}
	m.check(readings, "mqtt", "plant-1", "plant-2", "plant-3")
	m.check(alarms, "alarms", "plant-1", "plant-2")
}

func TestMergeTakesAnyRecord(t *testing.T) {
	m := newMerge(t, "merge.sites=plant-.*|cistern|merged.*\nmerge.streams=status,line.status")
	anything := map[string]string{"retention.ms": "-1", "max.message.bytes": "9000000", "message.timestamp.after.max.ms": fmt.Sprint(math.MaxInt64)}
	m.create(1, anything, "plant-1.status", "plant-1.line.status", "plant-2.status", "cistern.status", "billing.status", "plant-1.status2")
	job := m.start()

	now := time.Now().UnixMilli()
	const year = 365 * 24 * 3600 * 1000
	full := make([]byte, 1_048_400) // does not compress, and is just below the limit of a default topic
	_, _ = rand.Read(full)
	record := func(key string, value []byte, timestamp int64, headers ...string) *kgo.Record {
		r := &kgo.Record{Topic: "plant-1.status", Key: []byte(key), Value: value, Timestamp: time.UnixMilli(timestamp)}
		for pair := range slices.Chunk(headers, 2) {
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: pair[0], Value: []byte(pair[1])})
		}
		return r
	}
	const id, site = "cistern.id", "cistern.site"
	value, longSite := []byte("value"), strings.Repeat("s", 500)
	nullID := []kgo.RecordHeader{{Key: id}}
	for _, r := range []*kgo.Record{
		record("too large", make([]byte, 2_000_000), now), // at offset 0
		record("old", value, now-10*year, id, "1"),
		record("ahead", value, now+60_000, id, "2"),
		record("old", value, now, id, "1"), // a restamped copy
		record("far ahead", value, now+100*year, id, "3"),
		record("old", value, now-10*year, id, "1"),
		record("negative", value, -1),
		record("mirrored", value, now, id, "4", id, "5"),
		record("mirrored", value, now, id, "4", id, "6"),
		record("mirrored", value, now, id, "5"),
		record("forged", value, now, site, "plant-2", site, longSite),
		record("tombstone", nil, now),
		record("empty", []byte{}, now),
		record(picture, []byte(picture), now, id, picture),
		record("full", full, now),
		record("full", slices.Concat(full, full)[:1_999_000], now),
		{Topic: "plant-1.status", Value: value, Timestamp: time.UnixMilli(now), Headers: nullID},
		{Topic: "plant-1.status", Value: value, Timestamp: time.UnixMilli(now), Headers: nullID},
		{Topic: "plant-1.line.status", Key: []byte("k"), Value: value},
		{Topic: "cistern.status", Value: value}, {Topic: "billing.status", Value: value}, {Topic: "plant-1.status2", Value: value},
	} {
		must(t, m.client.ProduceSync(await.Context(t), r).FirstErr())
	}
	m.awaitMerged("status", "plant-1")

	// A site is removed, and another one's backlog is larger than the job's heap.
	_, err := m.admin.DeleteTopic(await.Context(t), "plant-2.status")
	must(t, err)
	m.create(1, anything, "plant-4.line.status")
	const backlog = 600
	for range backlog {
		m.client.Produce(t.Context(), &kgo.Record{Topic: "plant-4.line.status", Value: make([]byte, 1_000_000)}, nil)
	}
	must(t, m.client.ProduceSync(await.Context(t), record("last", value, now)).FirstErr())
	must(t, m.client.Flush(await.Context(t)))
	m.awaitMerged("status", "plant-1")
	m.awaitMerged("line.status", "plant-1", "plant-4")

	got := map[string][]*kgo.Record{}
	for _, r := range follow(t, "merged-status").readToEnd(m.admin) {
		got[string(r.Key)] = append(got[string(r.Key)], r)
	}
	restamped := func(key string) int64 {
		if len(got[key]) == 0 || got[key][0].Timestamp.Before(time.UnixMilli(now)) || got[key][0].Timestamp.After(time.Now()) {
			t.Fatalf("%s is missing, or its timestamp is not the time of the merge", key)
		}
		return got[key][0].Timestamp.UnixMilli()
	}
	want := map[string][]*kgo.Record{}
	for _, r := range []*kgo.Record{
		record("old", value, now-10*year, id, "1"),
		record("ahead", value, now+60_000, id, "2"),
		record("far ahead", value, restamped("plant-1/far ahead"), id, "3", "cistern.time", fmt.Sprint(now+100*year)),
		record("negative", value, restamped("plant-1/negative"), "cistern.time", "-1"),
		record("mirrored", value, now, id, "4", id, "5"),
		record("mirrored", value, now, id, "4", id, "6"),
		record("forged", value, now),
		record("tombstone", nil, now),
		record("empty", []byte{}, now),
		record(picture, []byte(picture), now, id, picture),
		record("full", full, now),
		record("full", slices.Concat(full, full)[:1_999_000], now),
		{Value: value, Timestamp: time.UnixMilli(now), Headers: nullID},
		{Value: value, Timestamp: time.UnixMilli(now), Headers: nullID},
		record("last", value, now),
	} {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: site, Value: []byte("plant-1")})
		want["plant-1/"+string(r.Key)] = append(want["plant-1/"+string(r.Key)], r)
	}
	if diff := cmp.Diff(want, got, cmp.Transformer("content", contentOf)); diff != "" {
		t.Errorf("merged-status (-want +got):\n%s", diff)
	}
	if want := "skipped plant-1.status/0 at offset 0"; !strings.Contains(job.Output(), want) {
		t.Errorf("the job did not print %q", want)
	}

	perKey := map[string]int{}
	for _, r := range follow(t, "merged-line_status").readToEnd(m.admin) {
		perKey[string(r.Key)]++
	}
	if diff := cmp.Diff(map[string]int{"plant-1/k": 1, "plant-4/": backlog}, perKey); diff != "" {
		t.Errorf("records per key in merged-line_status (-want +got):\n%s", diff)
	}
}

func TestMergeForgetsIDs(t *testing.T) {
	const remember = 30 * time.Second // the job then divides its IDs into three slices
	m := newMerge(t, "merge.remember=PT30S")
	m.create(1, nil, "plant-1.mqtt")
	m.start()
	m.awaitJoined("merged-mqtt")
	merged := follow(t, "merged-mqtt")

	const ids = 50
	firstSeen, forgotten := map[string]time.Time{}, map[string]bool{}
	await.True(t, func() bool {
		for n := range ids {
			id := []byte(strconv.Itoa(n))
			m.client.Produce(t.Context(), &kgo.Record{Topic: "plant-1.mqtt", Value: id, Headers: []kgo.RecordHeader{{Key: "cistern.id", Value: id}}}, nil)
		}
		must(t, m.client.Flush(await.Context(t)))
		m.awaitMerged("mqtt", "plant-1")
		for _, r := range merged.readToEnd(m.admin) {
			id := string(r.Value)
			if _, ok := firstSeen[id]; !ok {
				firstSeen[id] = r.Timestamp
				continue
			}
			forgotten[id] = true
			// This is the earliest time at which the job can have seen the ID, so a slow host only adds to it.
			if age := time.Since(firstSeen[id]); age < remember-time.Second {
				t.Fatalf("the ID %s was forgotten after %s", id, age)
			}
		}
		merged.records = nil
		return len(forgotten) == ids
	}, "all IDs to be forgotten")
}

func TestMergeChecksItsOutput(t *testing.T) {
	m := newMerge(t, "")
	m.create(1, map[string]string{"message.timestamp.type": "LogAppendTime", "message.timestamp.before.max.ms": "1000"}, "merged-mqtt")
	job := m.start()
	await.Value(t, job.Exited(), "the job to exit")
	const want = "merged-mqtt needs max.message.bytes=2097152,message.timestamp.before.max.ms=9223372036854775807,message.timestamp.type=CreateTime,retention.ms=-1"
	if !strings.Contains(job.Output(), want) {
		t.Errorf("the job did not print %q", want)
	}
}

// merge is a broker, and what a test needs to run streams/MergeSites.java against it.
type merge struct {
	t       *testing.T
	client  *kgo.Client
	admin   *kadm.Client
	options string // the path of the job's file

	mu   sync.Mutex
	want map[string]map[string][]string // the payloads, by output topic and key
}

// newMerge starts the broker. The given options override those in merge.properties.
func newMerge(t *testing.T, options string) *merge {
	startKafka(t)
	client := kafkaClient(t, kgo.ProducerBatchMaxBytes(9_000_000), kgo.ProducerBatchCompression(kgo.ZstdCompression()))
	// With this timeout, the group soon misses a killed job.
	options = fmt.Sprintf("bootstrap.servers=kafka:9092\nstate.dir=%s\nsession.timeout.ms=10000\n%s\n", t.TempDir(), options)
	return &merge{
		t: t, client: client, admin: kadm.NewClient(client),
		options: write(t, read(t, "streams/merge.properties")+options),
		want:    map[string]map[string][]string{"merged-mqtt": {}, "merged-alarms": {}},
	}
}

func (m *merge) start() *rig.Process { return startJob(m.t, "merge", m.options) }

func (m *merge) create(partitions int32, config map[string]string, topics ...string) {
	values := map[string]*string{}
	for name, value := range config {
		values[name] = &value
	}
	created, err := m.admin.CreateTopics(await.Context(m.t), partitions, 1, values, topics...)
	must(m.t, err)
	must(m.t, created.Error())
}

// runDevices publishes until ctx ends. All sites use the same MQTT topics and payloads.
func (m *merge) runDevices(ctx context.Context, p *plant) {
	for n, ticks := 0, time.Tick(10*time.Millisecond); ctx.Err() == nil; n++ {
		topic := fmt.Sprintf("meter/%d", n%metersPerSite)
		if n%5 == 0 {
			topic = "alarm/" + topic
		}
		m.publish(p, topic, picture+strconv.Itoa(n))
		<-ticks
	}
}

func (m *merge) publish(p *plant, topic, payload string) {
	output := "merged-mqtt"
	if strings.HasPrefix(topic, "alarm/") {
		output = "merged-alarms"
	}
	p.publish(topic, "%s", payload)
	m.expect(output, p.site+"/"+topic, payload)
}

func (m *merge) expect(output, key, payload string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.want[output][key] = append(m.want[output][key], payload)
}

// awaitJoined waits until the job's applications have their tasks.
func (m *merge) awaitJoined(groups ...string) {
	for _, group := range groups {
		await.True(m.t, func() bool {
			described, err := m.admin.DescribeGroups(await.Context(m.t), group)
			return err == nil && described[group].State == "Stable"
		}, "the group %s", group)
	}
}

// awaitOpenTransaction waits until the topic has records that are not committed.
func (m *merge) awaitOpenTransaction(topic string) {
	await.True(m.t, func() (open bool) {
		ends := endOffsets(m.t, m.admin, topic)
		stable, err := m.admin.ListCommittedOffsets(await.Context(m.t), topic)
		must(m.t, err)
		stable.Each(func(o kadm.ListedOffset) { open = open || o.Offset < ends[topic][o.Partition].Offset })
		return open
	}, "a transaction in %s", topic)
}

// awaitMerged waits until the job has processed all records that the sites' topics have now.
func (m *merge) awaitMerged(stream string, sites ...string) {
	m.t.Helper()
	group := "merged-" + strings.ReplaceAll(stream, ".", "_")
	for _, site := range sites {
		awaitCommitted(m.t, m.admin, group, site+"."+stream)
	}
	awaitCommitted(m.t, m.admin, group, group+"-by-key-repartition")
}

// check compares a stream's output with what was published, and with the first copy of each record in the sites' topics.
func (m *merge) check(output *follower, stream string, sites ...string) {
	t := m.t
	m.awaitMerged(stream, sites...)
	type identity struct{ key, payload string }
	originals, inputs := map[identity]content{}, 0
	for _, site := range sites {
		for _, r := range slices.Backward(follow(t, site+"."+stream).readToEnd(m.admin)) {
			r.Headers = slices.DeleteFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == "cistern.site" })
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: "cistern.site", Value: []byte(site)})
			originals[identity{site + "/" + string(r.Key), string(r.Value)}] = contentOf(r)
			inputs++
		}
	}

	partitions := len(endOffsets(t, m.admin, output.topic)[output.topic])
	javaPartitioner := kgo.StickyKeyPartitioner(nil).ForTopic(output.topic)
	got := map[string][]string{}
	for _, r := range output.readToEnd(m.admin) {
		got[string(r.Key)] = append(got[string(r.Key)], string(r.Value))
		if want := javaPartitioner.Partition(r, partitions); int(r.Partition) != want {
			t.Fatalf("the key %s is in partition %d of %s, want %d", r.Key, r.Partition, r.Topic, want)
		}
	}
	t.Logf("%s has %d of the sites' %d records, in %d partitions", output.topic, len(output.records), inputs, partitions)
	if diff := cmp.Diff(m.want[output.topic], got); diff != "" {
		t.Fatalf("payloads in %s (-want +got):\n%s", output.topic, diff)
	}
	for _, r := range output.records {
		if diff := cmp.Diff(originals[identity{string(r.Key), string(r.Value)}], contentOf(r)); diff != "" {
			t.Fatalf("a record of %s (-want +got):\n%s", r.Key, diff)
		}
	}
}

// content is what the job must keep of a record.
type content struct {
	Value     []byte
	Timestamp int64
	Headers   []kgo.RecordHeader
}

func contentOf(r *kgo.Record) content { return content{r.Value, r.Timestamp.UnixMilli(), r.Headers} }

// awaitSite waits for a merged record of the site.
func (f *follower) awaitSite(site string) {
	f.t.Helper()
	f.readUntil(func() bool {
		return slices.ContainsFunc(f.records, func(r *kgo.Record) bool { return strings.HasPrefix(string(r.Key), site+"/") })
	}, "a record of "+site)
}
