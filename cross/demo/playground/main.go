// Command playground runs a three-node site on this host until Ctrl-C, with simulated devices and either an
// embedded stand-in for Kafka or the user's own cluster. Single keys cut the uplink, and kill and restart
// gateways. `make playground` builds and runs it.
//
//	mosquitto_pub, browser, cistern ──▶ virtualIP ──▶ gateways ──▶ uplink ──▶ Kafka ◀── kcat
//	                                        plant ──────▲
//
// The uplink is an HTTP proxy in the gateways' [uplink.proxy]. Cutting it therefore works with any Kafka
// cluster, and does not affect other Kafka clients.
//
// Everything listens on loopback only and needs no password. All data is in a temporary directory, which is
// removed at the end.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

// options are the command's flags.
type options struct {
	cistern            string // path of the gateway's binary
	kafka, kafkaConfig string // at most one is set

	mqttPort, webPort, kafkaPort int // preferred ports; 0 for any
}

func main() {
	var o options
	flag.StringVar(&o.cistern, "cistern", "build/cistern", "the gateway's `binary`")
	flag.StringVar(&o.kafka, "kafka", "", "your own Kafka brokers, as `host:port,...` (default: an embedded stand-in)")
	flag.StringVar(&o.kafkaConfig, "kafka-config", "", "a config `file` whose [uplink.kafka] section describes your own Kafka")
	flag.IntVar(&o.mqttPort, "mqtt-port", defaultMQTTPort, "the preferred `port` for MQTT; 0 for any")
	flag.IntVar(&o.webPort, "web-port", 7612, "the preferred `port` of the web UI; 0 for any")
	flag.IntVar(&o.kafkaPort, "kafka-port", 9092, "the preferred `port` of the stand-in for Kafka; 0 for any")
	flag.Parse()

	signals := []os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGQUIT}
	if !signal.Ignored(syscall.SIGHUP) { // it is under nohup
		signals = append(signals, syscall.SIGHUP)
	}
	signal.Ignore(syscall.SIGPIPE) // a closed stdout must end in a cleanup too: see screen.err
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	defer stop()
	if err := run(ctx, o); err != nil && ctx.Err() == nil {
		fmt.Fprintln(os.Stderr, "playground:", err)
		os.Exit(1)
	}
	fmt.Println("The playground has stopped, and its data is deleted.")
}

// run runs the playground until ctx is canceled or the user quits.
func run(ctx context.Context, o options) error {
	p := &playground{options: o}
	defer p.close()
	if err := p.start(ctx); err != nil {
		return err
	}
	ctx, quit := context.WithCancel(ctx)
	defer quit()
	s := openScreen(os.Stdin, os.Stdout)
	defer s.close()
	return p.play(ctx, s, s.keys(ctx, quit))
}
