package load

import (
	"context"
	"fmt"
	"io"
	"time"

	"cistern/gossip/base/retry"
)

// idleConcurrency is the number of clients that connect concurrently. It matches Mosquitto's listen backlog.
const idleConcurrency = 100

// Idle connects the clients, publishes one message from each, and waits for settle. After that, each client
// only sends one PINGREQ per keep-alive interval. Idle calls atStartAndEnd at the start and at the end of
// duration.
func Idle(ctx context.Context, address string, clients int, settle, duration time.Duration, atStartAndEnd func()) error {
	connected, failed := connectAll(address, make([]ConnectOptions, clients), idleConcurrency)
	defer closeAll(connected)
	if len(failed) > 0 {
		return fmt.Errorf("%d of %d clients could not connect: %w", len(failed), clients, failed[0])
	}
	if err := retry.Sleep(ctx, settle); err != nil {
		return err
	}
	from := time.Now()
	atStartAndEnd()
	for n := 0; time.Since(from) < duration; n++ {
		due := from.Add(time.Duration(n) * keepAlive * time.Second / time.Duration(clients))
		if err := retry.Sleep(ctx, time.Until(due)); err != nil {
			return err
		}
		if err := connected[n%clients].ping(); err != nil {
			return err
		}
	}
	atStartAndEnd()
	return nil
}

func (c *client) ping() error {
	if _, err := c.conn.Write([]byte{pingreqPacket, 0}); err != nil {
		return err
	}
	_ = c.conn.SetReadDeadline(time.Now().Add(c.timeout))
	var response [2]byte
	if _, err := io.ReadFull(c.in, response[:]); err != nil {
		return err
	}
	if response != [2]byte{pingrespPacket, 0} {
		return fmt.Errorf("got % x in response to PINGREQ", response)
	}
	return nil
}
