package load

import (
	"fmt"
	"net"
	"sync"
	"time"
)

// ConnectAll connects all clients at the same time, as happens after a power cut, and publishes one message
// from each. It returns the number of connections that were rejected or lost.
func ConnectAll(address string, opts []ConnectOptions) (rejected int) {
	clients, failed := connectAll(address, opts, len(opts))
	closeAll(clients)
	return len(failed)
}

// connectAll is like ConnectAll, but limits how many clients connect concurrently and leaves the connections
// open.
func connectAll(address string, opts []ConnectOptions, concurrency int) (clients []*client, failed []error) {
	pool := Records(0, 1, 128)
	var running sync.WaitGroup
	var mu sync.Mutex
	slots := make(chan struct{}, concurrency)
	for i, l := range opts {
		slots <- struct{}{}
		running.Go(func() {
			c, err := connectAndPublish(l, address, fmt.Sprintf("storm-%d", i), connectTimeout, pool)
			<-slots
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed = append(failed, err)
				return
			}
			clients = append(clients, c)
		})
	}
	running.Wait()
	return clients, failed
}

func closeAll(clients []*client) {
	for _, c := range clients {
		c.conn.Close()
	}
}

// connectTimeout bounds the wait for each response from the server.
const connectTimeout = time.Minute

func connectAndPublish(l ConnectOptions, address, id string, timeout time.Duration, pool [][]byte) (*client, error) {
	conn, err := net.DialTimeout("tcp", address, timeout)
	if err != nil {
		return nil, err
	}
	c, err := connectAs(l, conn, timeout, id, awaitTopic, 1, pool)
	if err != nil {
		return nil, err
	}
	c.queue(1, time.Now())
	if err = c.flush(); err == nil {
		_, err = c.acks(nil)
	}
	if err != nil {
		conn.Close()
	}
	return c, err
}
