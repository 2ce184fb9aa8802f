package load

import (
	"context"
	"errors"
	"fmt"
	"time"
)

const (
	awaitTopic   = "load/await"
	awaitRetry   = 20 * time.Millisecond
	awaitTimeout = 5 * time.Second // per attempt
)

// AwaitAck publishes a message repeatedly until the server acknowledges it. A server may start listening
// before it is able to store messages.
func AwaitAck(ctx context.Context, address string) error {
	for {
		err := publishOne(address)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("no PUBACK from %s: %w", address, errors.Join(context.Cause(ctx), err))
		case <-time.After(awaitRetry):
		}
	}
}

func publishOne(address string) error {
	c, err := connectAndPublish(ConnectOptions{}, address, "load-await", awaitTimeout, Records(0, 1, 128))
	if err == nil {
		c.conn.Close()
	}
	return err
}
