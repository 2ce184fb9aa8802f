package broker

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Incremental responses contain only the partitions that have changed.
func TestFetchSession(t *testing.T) {
	t.Parallel()
	s := newTestServer(t)
	conn := s.connect()
	session := int32(0)
	do := func(step string, epoch int32, want []string, change func(req *kmsg.FetchRequest)) {
		t.Helper()
		req := fetchFrom(0, 0)
		req.SessionID, req.SessionEpoch, req.Topics = session, epoch, nil
		if change != nil {
			change(req)
		}
		resp := request[*kmsg.FetchResponse](t, conn, req)
		if resp.ErrorCode != 0 || resp.SessionID == 0 {
			t.Fatalf("%s: got session %d with error code %d", step, resp.SessionID, resp.ErrorCode)
		}
		session = resp.SessionID
		if got := describe(resp); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", step, got, want)
		}
	}
	from := func(partition int32, offset int64) func(*kmsg.FetchRequest) {
		return func(req *kmsg.FetchRequest) { req.Topics = fetchFrom(partition, offset).Topics }
	}
	do("full", 0, []string{"0:none", "1:none", "2:none"}, func(req *kmsg.FetchRequest) {
		from(0, 0)(req)
		addPartition(req, 1, 0)
		addPartition(req, 2, 0)
	})
	do("no change", 1, nil, nil)
	s.append(1, 2, 10, 1)
	s.commit(1)
	do("records", 2, []string{"1:0-2"}, nil)
	do("the offset has not moved", 3, []string{"1:0-2"}, nil)
	do("moved", 4, nil, from(1, 2))
	s.append(1, 2, 10, 1)
	s.append(0, 1, 10, 1)
	s.commit(0)
	s.commit(1)
	do("forgotten", 5, []string{"0:0-1"}, func(req *kmsg.FetchRequest) {
		req.ForgottenTopics = []kmsg.FetchRequestForgottenTopic{{Topic: testStream, Partitions: []int32{1}}}
	})
	do("an error", 6, []string{"0:error 1"}, from(0, -5))
	do("the same error", 7, []string{"0:error 1"}, nil)
	do("no error", 8, []string{"0:none"}, from(0, 1))

	for name, test := range map[string]struct {
		session, epoch int32
		want           int16
	}{
		"unknown session": {session + 1, 9, kerr.FetchSessionIDNotFound.Code},
		"old epoch":       {session, 8, kerr.InvalidFetchSessionEpoch.Code},
		"later epoch":     {session, 10, kerr.InvalidFetchSessionEpoch.Code},
	} {
		req := fetchFrom(0, 0)
		req.SessionID, req.SessionEpoch = test.session, test.epoch
		if resp := request[*kmsg.FetchResponse](t, conn, req); resp.ErrorCode != test.want || len(resp.Topics) != 0 {
			t.Errorf("%s: got error code %d with %d topics, want %d with none", name, resp.ErrorCode, len(resp.Topics), test.want)
		}
	}
	end := fetchFrom(0, 0)
	end.SessionID, end.SessionEpoch = session, -1
	if resp := request[*kmsg.FetchResponse](t, conn, end); resp.SessionID != 0 || resp.ErrorCode != 0 {
		t.Errorf("without a session: got session %d, error code %d", resp.SessionID, resp.ErrorCode)
	}
	end.SessionEpoch = 9
	if resp := request[*kmsg.FetchResponse](t, conn, end); resp.ErrorCode != kerr.FetchSessionIDNotFound.Code {
		t.Errorf("after the session: got error code %d, want %d", resp.ErrorCode, kerr.FetchSessionIDNotFound.Code)
	}
}

// Even with a small max_bytes, every partition in a session gets its turn.
func TestFetchSessionIsFair(t *testing.T) {
	t.Parallel()
	s := newTestServer(t)
	for i := range testPartitions {
		for range 3 {
			s.append(i, 1, 100, 1)
		}
		s.commit(i)
	}
	conn := s.connect()
	req := fetchFrom(0, 0)
	addPartition(req, 1, 0)
	addPartition(req, 2, 0)
	got := map[int32]int{}
	for epoch := range int32(2 * testPartitions) {
		req.SessionEpoch, req.MaxBytes = epoch, 1
		resp := request[*kmsg.FetchResponse](t, conn, req)
		for _, p := range resp.Topics[0].Partitions {
			if len(p.RecordBatches) > 0 {
				got[p.Partition]++
			}
		}
		req.SessionID, req.Topics = resp.SessionID, nil
	}
	if got[0] != 2 || got[1] != 2 || got[2] != 2 {
		t.Errorf("partitions were served %v times, want 2 each", got)
	}
}

// A session can't grow beyond the partition limit of a single request.
func TestFetchSessionLimit(t *testing.T) {
	t.Parallel()
	req := &kmsg.FetchRequest{Topics: []kmsg.FetchRequestTopic{{Topic: testStream}}}
	for i := range int32(maxFetchPartitions) {
		addPartition(req, i, 0)
	}
	var f fetchSession
	if all, code := f.update(req); code != 0 || len(all) != maxFetchPartitions {
		t.Fatalf("got %d partitions, error code %d", len(all), code)
	}
	more := &kmsg.FetchRequest{SessionID: f.id, SessionEpoch: 1, Topics: []kmsg.FetchRequestTopic{{Topic: "more"}}}
	addPartition(more, 0, 0)
	if _, code := f.update(more); code != kerr.FetchSessionIDNotFound.Code || len(f.partitions) != 0 {
		t.Errorf("got error code %d and %d partitions, want %d and none", code, len(f.partitions), kerr.FetchSessionIDNotFound.Code)
	}
}
