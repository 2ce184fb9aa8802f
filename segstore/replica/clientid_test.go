package replica

import (
	"errors"
	"fmt"
	"testing"

	"cistern/segstore/batch"
)

// A Kafka client starts a new epoch at sequence 0. Late batches from its previous epoch are rejected.
func TestClientEpochs(t *testing.T) {
	id := NewClientID()
	p := NewProducers()
	observe := func(epoch int16, sequence int32, base int64) {
		p.Observe(header(ClientProducerID("mes", id, epoch), sequence, 10), base)
	}
	observe(0, 0, 0)
	observe(0, 10, 10)
	observe(1, 0, 20)
	p.Observe(header(NewClientID(), 0, 10), 30)
	for _, c := range []struct {
		name      string
		epoch     int16
		sequence  int32
		duplicate bool
		want      error
	}{
		{"next batch", 1, 10, false, nil},
		{"duplicate batch", 1, 0, true, nil},
		{"gap", 1, 20, false, ErrOutOfOrderSequence},
		{"next batch from the previous epoch", 0, 20, false, ErrProducerFenced},
		{"duplicate batch from the previous epoch", 0, 10, false, ErrProducerFenced},
		{"next epoch", 2, 0, false, nil},
		{"next epoch with a gap", 2, 10, false, ErrUnknownProducer},
	} {
		err := p.checkSequence(header(ClientProducerID("mes", id, c.epoch), c.sequence, 10))
		if _, duplicate := errors.AsType[*DuplicateError](err); duplicate != c.duplicate || (!duplicate && !errors.Is(err, c.want)) {
			t.Errorf("%s: %v, want %v, duplicate %v", c.name, err, c.want, c.duplicate)
		}
	}
	p.Rollback(20) // the new epoch's batch was not written
	if err := p.checkSequence(header(ClientProducerID("mes", id, 0), 20, 10)); err != nil {
		t.Errorf("next batch from the previous epoch after a rollback: %v, want no error", err)
	}
}

// Clients evict only clients, and gateways evict only gateways. Gateways come first in a stored table.
func TestClientsNeverEvictGateways(t *testing.T) {
	p, end := NewProducers(), int64(0)
	observe := func(id int64) {
		p.Observe(header(id, 0, 1), end)
		end++
	}
	first := ClientProducerID("mes", NewClientID(), 0)
	observe(first)
	for i := range int64(MaxProducers - 1) {
		observe(gatewayIDBit | i)
	}
	for range 3 * MaxClientProducers {
		observe(ClientProducerID("mes", NewClientID(), 0))
	}
	observe(gatewayIDBit | MaxProducers)
	if len(p.byID) != MaxProducers+MaxClientProducers || p.byID[gatewayIDBit] == nil || p.byID[first] != nil {
		t.Fatalf("%d producers, want %d gateways and all clients that fit, without the first client", len(p.byID), MaxProducers)
	}
	stored, err := DecodeProducers(p.Encode())
	if err != nil {
		t.Fatal(err)
	}
	for id := range p.byID {
		if !isClient(id) && stored.byID[id] == nil {
			t.Fatalf("the stored table lacks gateway %x", id)
		}
	}
	p.Insert(header(ClientProducerID("mes", NewClientID(), 0), 0, 1), 0) // it would have been evicted since
	p.Insert(header(gatewayIDBit|1000, 0, 1), end)
	if len(p.byID) != MaxProducers+MaxClientProducers || p.byID[gatewayIDBit|1000] == nil || p.byID[gatewayIDBit] != nil {
		t.Fatal("Insert evicted a producer other than the oldest gateway")
	}
}

func TestClientIDs(t *testing.T) {
	for range 1000 {
		id := NewClientID()
		if !IsClientID(id) || !isClient(ClientProducerID("mes", id, 0)) || !isClient(ClientProducerID("mes", id, 1<<15-1)) {
			t.Fatalf("%x is not a client ID", id)
		}
	}
	for _, id := range []int64{batch.NoProducer.ID, 0, 1, 1<<16 | 1, gatewayIDBit, gatewayIDBit | 1<<16} {
		if IsClientID(id) {
			t.Errorf("%x is a client ID", id)
		}
	}
}

// A user who sends another user's producer ID, in any epoch, can neither duplicate nor fence that user's
// batches.
func TestClientIDOfAnotherUser(t *testing.T) {
	id, p := NewClientID(), NewProducers()
	own := ClientProducerID("mes", id, 0)
	p.Observe(header(own, 0, 1), 0)
	for _, epoch := range []int16{0, 1, 255, 256, 1<<15 - 1} {
		for _, sent := range []int64{id, own &^ (1<<clientIDShift - 1)} { // readers can see the stored ID
			p.Observe(header(ClientProducerID("press-7", sent, epoch), 1, 1), p.End())
		}
	}
	if err := p.checkSequence(header(own, 1, 1)); err != nil {
		t.Errorf("the owner's next batch: %v, want no error", err)
	}
	if got, epoch := decodeClientID(ClientProducerID("mes", id, 3)); got != id || epoch != 3 {
		t.Errorf("the stored ID is reported as %d in epoch %d, want %d in epoch 3", got, epoch, id)
	}
}

// A user who keeps creating producers evicts only their own. Duplicates from 50 other users are still
// recognized, even after a restart.
func TestGreedyUserEvictsOwnProducers(t *testing.T) {
	p := NewProducers()
	var others []int64
	for i := range 50 {
		others = append(others, ClientProducerID(fmt.Sprint("device-", i), NewClientID(), 0))
		p.Observe(header(others[i], 0, 1), p.End())
	}
	for range 3 * MaxClientProducers {
		p.Observe(header(ClientProducerID("greedy", NewClientID(), 0), 0, 1), p.End())
	}
	stored, err := DecodeProducers(p.Encode())
	if err != nil || len(p.byID) != MaxClientProducers {
		t.Fatalf("%d producers, error %v, want %d", len(p.byID), err, MaxClientProducers)
	}
	for i, id := range others {
		if h := header(id, 0, 1); !isDuplicate(p.checkSequence(h)) || !isDuplicate(stored.checkSequence(h)) {
			t.Fatalf("a duplicate batch from device %d would be stored again", i)
		}
	}
}
