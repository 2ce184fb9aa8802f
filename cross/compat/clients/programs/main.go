// Command programs is the test program for two Go libraries: Eclipse paho for MQTT 3.1.1, and autopaho for
// MQTT 5. See cross/compat/clients/doc.go for its input and output.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strings"
)

const keepAlive = 5 // seconds

// publish publishes a reading with the library.
type publish func(topic string, qos byte, reading string) error

func main() {
	publishPort := os.Args[1]
	subscribePort := os.Args[2]
	version := os.Args[3]
	topic := os.Args[4]
	start := startPaho
	if version == "5" {
		start = startAutopaho
	}
	publish, err := start("127.0.0.1:"+publishPort, "127.0.0.1:"+subscribePort, topic)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("subscribed")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		qos, reading, _ := strings.Cut(lines.Text(), " ")
		if err := publish(topic, qos[0]-'0', reading); err != nil {
			fmt.Println("rejected", reading, err)
			continue
		}
		fmt.Println("accepted", reading)
	}
}
