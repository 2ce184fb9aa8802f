package mqtt_test

import (
	"context"
	"fmt"
	"log"
	"sync"

	paho "github.com/eclipse/paho.mqtt.golang"

	"cistern/bridge/mqtt"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// printAppender is an [mqtt.Appender] that prints records instead of storing them. A real gateway uses
// package ingest.
type printAppender struct{}

func (printAppender) AppendFrom(_ context.Context, _ ingest.Sender, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	fmt.Printf("stream %s: key %s, value %s\n", p.Stream, r.Key, r.Value)
	// The server sends the PUBACK only after Complete has reported the commit.
	if c != nil && c.Complete(seq, -1, nil) {
		c.Flush()
	}
	return nil
}

// This example starts a server and publishes a QoS 1 message, which a route turns into a record.
func Example() {
	routes := []record.Route{{Filter: "plant/#", Stream: "sensors", Key: "{2}", Acks: metadata.AcksAll}}
	onePartition := func(string) int32 { return 1 }
	router, err := mqtt.NewRouter(routes, onePartition, "", nil)
	if err != nil {
		log.Fatal(err)
	}
	server := mqtt.New(mqtt.Config{
		Listeners: []mqtt.Listener{{Address: "127.0.0.1:0", Anonymous: true}},
		Routes:    router,
		Appender:  printAppender{},
	})
	if err := server.Listen(); err != nil {
		log.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() {
		if err := server.Run(ctx); err != nil {
			log.Fatal(err)
		}
	})

	client := paho.NewClient(paho.NewClientOptions().AddBroker(server.Addrs()[0].String()))
	if connect := client.Connect(); connect.Wait() && connect.Error() != nil {
		log.Fatal(connect.Error())
	}
	defer client.Disconnect(1000)
	if publish := client.Publish("plant/press-1/temperature", 1, false, "21.5"); publish.Wait() && publish.Error() != nil {
		log.Fatal(publish.Error())
	}
	fmt.Println("acknowledged")
	// Output:
	// stream sensors: key press-1, value 21.5
	// acknowledged
}
