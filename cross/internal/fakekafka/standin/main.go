// Command standin runs the fake Kafka broker from package cistern/cross/internal/fakekafka. It prints the
// broker's address as its first line of output.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"cistern/cross/internal/fakekafka"
)

func main() {
	var o fakekafka.Options
	flag.StringVar(&o.Listen, "listen", "127.0.0.1:0", "loopback host:port to listen on")
	flag.StringVar(&o.Advertise, "advertise", "", "host:port to advertise to clients (default: same as -listen)")
	flag.StringVar(&o.Dir, "data", "", "data directory (default: in memory)")
	flag.IntVar(&o.Partitions, "partitions", 1, "partition count for automatically created topics")
	flag.StringVar(&o.Cluster, "cluster", "", "cluster ID (default: a fixed one)")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := fakekafka.Serve(ctx, o, func(address string) { fmt.Println(address) }); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
