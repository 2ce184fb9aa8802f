package peer

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Once a gateway has produced on a newer connection, batches on its older connections are rejected, even if
// they are the first on their connection.
func TestLateProduce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var got []int
		local, remote := startTLS(t, &service{produce: func(batches []*replica.Append) {
			mu.Lock()
			got = append(got, number(batches[0]))
			mu.Unlock()
			ackAll(batches)
		}})
		unused, older, newest := produceTo(t, local, remote), produceTo(t, local, remote), produceTo(t, local, remote)
		if err := older(1); err != nil {
			t.Fatal(err)
		}
		if err := newest(2); err != nil {
			t.Fatal(err)
		}
		for name, late := range map[string]func(int) error{"older connection": older, "older unused connection": unused} {
			if err := late(3); err == nil {
				t.Errorf("%s: the batch was accepted", name)
			}
		}
		if err := newest(4); err != nil {
			t.Errorf("the newest connection: %v", err)
		}
		mu.Lock()
		defer mu.Unlock()
		if diff := cmp.Diff([]int{1, 2, 4}, got); diff != "" {
			t.Errorf("requests that reached the service (-want +got):\n%s", diff)
		}
	})
}

// Batches that were in transit when their gateway was declared dead are rejected.
func TestProduceFromDeadGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{Service: &service{produce: ackAll}, Logger: quiet}
		local, remote := serveTLS(t, s)
		old := produceTo(t, local, remote)
		if err := old(1); err != nil {
			t.Fatal(err)
		}
		unused := produceTo(t, local, remote)
		time.Sleep(time.Millisecond)
		s.Drop("local")
		synctest.Wait()
		if err := unused(2); err == nil {
			t.Error("the first batch of a connection was accepted")
		}
		if err := old(2); err == nil {
			t.Error("the batch was accepted")
		}
		if err := produceTo(t, local, remote)(3); err != nil {
			t.Errorf("a new connection: %v", err)
		}
	})
}

// produceTo opens a connection and returns a function that produces batch n on it and waits for the response.
func produceTo(t *testing.T, local dialer, remote metadata.Member) func(n int) error {
	t.Helper()
	dialedAt := time.Now()
	nc, err := local(t.Context(), remote.Address, Protocol)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := kafka.Open(t.Context(), nc, int32(remote.ID), remote.Address, kafka.Config{ClientID: "local"}, versions)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(); <-conn.Done() })
	return func(n int) error {
		response := make(chan error, 1)
		a := &replica.Append{Partition: metadata.PartitionID{Stream: "s"}, Batch: []byte{byte('0' + n), ' '}, Acks: metadata.AcksAll}
		enc := encoder{start: dialedAt}
		err := conn.Start(enc.request([]*replica.Append{a}), func(_ kmsg.Response, err error) { response <- err })
		if err != nil {
			return err
		}
		return <-response
	}
}
