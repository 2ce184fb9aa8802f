package rig

import (
	"context"
	"fmt"

	"cistern/cross/internal/fakekafka"
)

// Upstream is a simple Kafka broker in place of the central cluster. It is a process that
// can be killed and started again with its data.
type Upstream struct {
	Cluster    string // cluster ID; if empty, the default of central
	Partitions int    // of topics that are created without a number; if 0, 1

	binary, dir, advertise string

	process *Process
	address string
}

// NewUpstream returns a centre with its data in dir, without starting it. Clients get the
// broker address advertise, usually that of an Uplink.
func NewUpstream(binary, dir, advertise string) *Upstream {
	return &Upstream{binary: binary, dir: dir, advertise: advertise}
}

// Start runs the centre and returns when it listens. Each start takes another port.
func (c *Upstream) Start() error {
	first := make(chan string, 1)
	p, err := Start(first, c.binary, "-data", c.dir, "-advertise", c.advertise, "-cluster", c.Cluster, fmt.Sprintf("-partitions=%d", c.Partitions))
	if err != nil {
		return err
	}
	address, ok := <-first
	if !ok {
		<-p.Exited()
		return fmt.Errorf("the stand-in for the central cluster ended: %s", p.Output())
	}
	c.process, c.address = p, address
	return nil
}

// Kill ends the centre with SIGKILL.
func (c *Upstream) Kill() {
	if c.process != nil {
		c.process.Kill()
	}
}

// Address returns the address that leads directly to the centre, not through an uplink.
func (c *Upstream) Address() string { return c.address }

// Process returns the running process.
func (c *Upstream) Process() *Process { return c.process }

// Count returns the number of records in the Kafka topic of a stream.
func (c *Upstream) Count(ctx context.Context, stream string) (int64, error) {
	return fakekafka.NewReader(c.address).Count(ctx, stream)
}

// Compare compares the records of a stream with the ledger.
func (c *Upstream) Compare(ctx context.Context, l *Ledger, stream string) (Result, error) {
	return l.Compare(func(visit func(topic string, payload []byte)) error {
		return fakekafka.NewReader(c.address).Each(ctx, stream, func(r fakekafka.Record) { visit(r.Key, r.Value) })
	})
}
