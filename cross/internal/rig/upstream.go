package rig

import (
	"context"
	"fmt"

	"cistern/cross/internal/fakekafka"
)

// Upstream is a simple Kafka broker that stands in for the upstream cluster. It runs as a separate process,
// which can be killed and restarted with its data intact.
type Upstream struct {
	Cluster    string // cluster ID; if empty, the default of package fakekafka
	Partitions int    // partition count for topics created without one; defaults to 1

	binary, dir, advertise string

	process *Process
	address string
}

// NewUpstream returns an upstream that keeps its data in dir, without starting it. The broker gives clients
// the address advertise, which is usually that of an Uplink.
func NewUpstream(binary, dir, advertise string) *Upstream {
	return &Upstream{binary: binary, dir: dir, advertise: advertise}
}

// Start starts the upstream and waits until it is listening. It uses a different port each time.
func (u *Upstream) Start() error {
	first := make(chan string, 1)
	p, err := Start(first, u.binary, "-data", u.dir, "-advertise", u.advertise, "-cluster", u.Cluster, fmt.Sprintf("-partitions=%d", u.Partitions))
	if err != nil {
		return err
	}
	address, ok := <-first
	if !ok {
		<-p.Exited()
		return fmt.Errorf("the fake Kafka broker exited: %s", p.Output())
	}
	u.process = p
	u.address = address
	return nil
}

// Kill terminates the upstream with SIGKILL.
func (u *Upstream) Kill() {
	if u.process != nil {
		u.process.Kill()
	}
}

// Address returns the upstream's direct address, which bypasses the uplink.
func (u *Upstream) Address() string { return u.address }

// Process returns the running process.
func (u *Upstream) Process() *Process { return u.process }

// Count returns the number of records in the Kafka topic of a stream.
func (u *Upstream) Count(ctx context.Context, stream string) (int64, error) {
	return fakekafka.NewReader(u.address).Count(ctx, stream)
}

// Compare compares the records of a stream with the ledger.
func (u *Upstream) Compare(ctx context.Context, l *Ledger, stream string) (Result, error) {
	return l.Compare(func(visit func(topic string, payload []byte)) error {
		return fakekafka.NewReader(u.address).Each(ctx, stream, func(r fakekafka.Record) { visit(r.Key, r.Value) })
	})
}
