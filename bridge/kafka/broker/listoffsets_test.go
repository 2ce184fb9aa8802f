package broker

import (
	"context"
	"log/slog"
	"net"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// otherLog is a log that lives on another gateway.
type otherLog struct{ *testLog }

func (otherLog) EndOffsetForEpoch(int32) (int32, int64, bool)       { return -1, -1, false }
func (otherLog) OffsetForTime(int64, int64) (offset int64, ok bool) { return -1, false }

// A gateway without an in-sync replica forwards timestamp and epoch lookups to the leader.
func TestOffsetsFromLeader(t *testing.T) {
	t.Parallel()
	leader := newTestServer(t)
	leader.append(0, 5, 10, 1000)
	leader.append(0, 5, 10, 2000)
	leader.commit(0)
	other := New(Config{
		Listener: Listener{Address: "127.0.0.1:0"},
		Image:    func() *metadata.Image { return leader.image },
		Self:     func() metadata.NodeID { return 2 },
		Logs:     func(p metadata.PartitionID) (Log, error) { return otherLog{leader.logs[p.Partition]}, nil },
		Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "tcp", leader.Addr().String())
		},
		Logger: slog.New(slog.DiscardHandler),
	})
	run(t, other)
	client := newKafkaClient(t, other.Addr().String())
	req := kmsg.NewPtrListOffsetsRequest()
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Timestamp = 1500
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: testStream, Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	resp, err := client.SeedBrokers()[0].Request(await.Context(t), req)
	if err != nil {
		t.Fatal(err)
	}
	if got := resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]; got.ErrorCode != 0 || got.Offset != 5 || got.Timestamp != 2000 {
		t.Errorf("search by time: got %+v, want offset 5 with time 2000", got)
	}
	epoch := kmsg.NewPtrOffsetForLeaderEpochRequest()
	q := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	q.LeaderEpoch = testEpoch
	epoch.Topics = []kmsg.OffsetForLeaderEpochRequestTopic{{Topic: testStream, Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{q}}}
	if resp, err = client.SeedBrokers()[0].Request(await.Context(t), epoch); err != nil {
		t.Fatal(err)
	}
	if got := resp.(*kmsg.OffsetForLeaderEpochResponse).Topics[0].Partitions[0]; got.ErrorCode != 0 || got.EndOffset != 10 {
		t.Errorf("search by epoch: got %+v, want offset 10", got)
	}
}

// A timestamp lookup finds the first matching record, even if some records arrived late with old timestamps.
func TestListOffsets(t *testing.T) {
	t.Parallel()
	s := newTestServer(t)
	const batches = 300
	for i := range batches {
		s.append(0, 2, 10, 1000+int64(i)) // batch i has offsets 2i and 2i+1
	}
	for i := range batches / 2 {
		s.append(0, 2, 10, 1000+int64(i)) // a clock step repeats the timestamps of the first half
	}
	s.commit(0)
	s.append(0, 2, 10, 5000) // not committed
	s.logs[0].lose(20, 40)
	conn := s.connect()
	for _, test := range []struct {
		name                 string
		at, offset, response int64
	}{
		{"earliest", -2, 0, -1},
		{"latest", -1, 3 * batches, -1},
		{"before the first", 0, 0, 1000},
		{"the first", 1000, 0, 1000},
		{"found twice", 1100, 200, 1100},
		{"only in the first half", 1200, 400, 1200},
		{"lost", 1015, 40, 1020},
		{"later", 1000 + batches, -1, -1},
	} {
		for version := int16(1); version <= 6; version++ {
			req := kmsg.NewPtrListOffsetsRequest()
			req.Version = version
			p := kmsg.NewListOffsetsRequestTopicPartition()
			p.Timestamp = test.at
			req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: testStream, Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
			got := request[*kmsg.ListOffsetsResponse](t, conn, req).Topics[0].Partitions[0]
			if got.ErrorCode != 0 || got.Offset != test.offset || got.Timestamp != test.response {
				t.Errorf("%s, version %d: got offset %d with time %d, error code %d; want %d with %d", test.name, version, got.Offset, got.Timestamp, got.ErrorCode, test.offset, test.response)
			}
		}
	}
}

// An epoch may end above the local high watermark, because a client may have read that far from another
// gateway.
func TestOffsetForLeaderEpoch(t *testing.T) {
	t.Parallel()
	s := newTestServer(t)
	s.append(0, 5, 10, 1)
	s.logs[0].epoch = testEpoch + 2
	s.append(0, 3, 10, 1)
	s.image.Streams[testStream].Partitions[0].LeaderEpoch = testEpoch + 2
	conn := s.connect()
	for asked, want := range map[int32]struct {
		epoch int32
		end   int64
	}{testEpoch - 1: {-1, -1}, testEpoch: {testEpoch, 5}, testEpoch + 1: {testEpoch, 5}, testEpoch + 2: {testEpoch + 2, 8}} {
		req := kmsg.NewPtrOffsetForLeaderEpochRequest()
		req.Version = 4
		p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		p.LeaderEpoch = asked
		req.Topics = []kmsg.OffsetForLeaderEpochRequestTopic{{Topic: testStream, Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{p}}}
		got := request[*kmsg.OffsetForLeaderEpochResponse](t, conn, req).Topics[0].Partitions[0]
		if got.ErrorCode != 0 || got.LeaderEpoch != want.epoch || got.EndOffset != want.end {
			t.Errorf("epoch %d: got %+v, want epoch %d up to %d", asked, got, want.epoch, want.end)
		}
	}
}
