package broker

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/problem"
	"cistern/gossip/base/await"
)

// A client that uses an old Fetch version can start in the middle of a batch, get responses smaller than a
// batch, and skip lost records.
func TestOldFetch(t *testing.T) {
	s := newTestServer(t)
	for range 3 {
		s.append(0, 10, 100, 1234)
	}
	s.commit(0)
	s.logs[0].lose(10, 20)
	for _, version := range []int16{2, 3} {
		versions := kversion.V2_8_0()
		versions.SetMaxKeyVersion(int16(kmsg.Fetch), version)
		client, err := kgo.NewClient(kgo.SeedBrokers(s.Addr().String()), kgo.MaxVersions(versions), kgo.FetchMaxPartitionBytes(300),
			kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{testStream: {0: kgo.NewOffset().At(7)}}))
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		var got []int64
		for !slices.Contains(got, 29) {
			fetches := client.PollFetches(await.Context(t))
			if err := fetches.Err(); err != nil || fetches.NumRecords() > 3 {
				t.Fatalf("version %d: got %d records, %v; want those of 300 bytes", version, fetches.NumRecords(), err)
			}
			for r := range fetches.RecordsAll() {
				got = append(got, r.Offset)
				if !strings.HasPrefix(string(r.Value), fmt.Sprintf("0/%d\x00", r.Offset)) || r.Timestamp.UnixMilli() != 1234 {
					t.Errorf("version %d: offset %d has %.8q at %s", version, r.Offset, r.Value, r.Timestamp)
				}
			}
		}
		if want := []int64{7, 8, 9, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29}; !slices.Equal(got, want) {
			t.Errorf("version %d: got the offsets %v, want %v", version, got, want)
		}
	}
}

// An unsupported request is reported along with its client ID, even if it is the first request on the
// connection.
func TestUnsupportedRequestIsReported(t *testing.T) {
	for reason, requests := range map[string][]kmsg.Request{
		"Fetch version 1, supported versions are 2 to 12":     {&kmsg.FetchRequest{Version: 1}},
		"Metadata version 12, supported versions are 0 to 11": {&kmsg.MetadataRequest{Version: 12}},
		"request type 20 (DeleteTopics) is not supported":     {&kmsg.ApiVersionsRequest{}, &kmsg.DeleteTopicsRequest{}},
	} {
		seen := &problems{}
		_, address := serve(t, Config{Problems: seen})
		conn := dialRaw(t, address)
		for _, req := range requests {
			conn.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("Telegraf")).AppendRequest(nil, req, 7))
			conn.frame()
		}
		await.True(t, func() bool { return seen.has(problem.KafkaRequestRejected) }, "the report: %s", reason)
		if got := seen.all[0]; got.Client != "Telegraf" || got.Reason != reason {
			t.Errorf("got %+v, want Telegraf: %s", got, reason)
		}
	}
}
