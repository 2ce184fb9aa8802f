// Command standin runs the fake Kafka broker of package cistern/cross/internal/fakekafka. The first line of
// its output is its address.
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
	flag.StringVar(&o.Listen, "listen", "127.0.0.1:0", "host:port to listen on, on loopback")
	flag.StringVar(&o.Advertise, "advertise", "", "host:port in the metadata for clients (default: that of -listen)")
	flag.StringVar(&o.Dir, "data", "", "data folder (default: in memory)")
	flag.IntVar(&o.Partitions, "partitions", 1, "partitions of topics that are created automatically")
	flag.StringVar(&o.Cluster, "cluster", "", "cluster ID (default: a fixed one)")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := fakekafka.Serve(ctx, o, func(address string) { fmt.Println(address) }); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
