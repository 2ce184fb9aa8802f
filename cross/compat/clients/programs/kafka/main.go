// Command kafka is the test program for three Go libraries: franz-go, sarama and kafka-go. The first argument
// selects the library. See cross/compat/clients/kafkatools/doc.go for the other arguments, the input and the
// output.
package main

import (
	"bufio"
	"context"
	"fmt"
	"iter"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
)

// library implements the three modes with one client library.
type library struct {
	list    func(ctx context.Context, bootstrap []string) (topics []string, err error)
	produce func(ctx context.Context, bootstrap []string, topic string, values iter.Seq[string]) error
	consume func(ctx context.Context, bootstrap []string, topic, group string) error // runs until ctx is canceled
}

var libraries = map[string]library{
	"franz-go": {listFranz, produceFranz, consumeFranz},
	"kafka-go": {listSegmentio, produceSegmentio, consumeSegmentio},
}

func main() {
	l := libraries[os.Args[1]]
	mode := os.Args[2]
	bootstrap := strings.Split(os.Args[3], ",")
	topic := os.Args[4]
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var err error
	switch mode {
	case "list":
		var topics []string
		topics, err = l.list(ctx, bootstrap)
		fmt.Println(strings.Join(topics, "\n"))
	case "produce":
		err = l.produce(ctx, bootstrap, topic, readLines)
	case "consume":
		err = l.consume(ctx, bootstrap, topic, os.Args[5])
	}
	if err != nil {
		log.Fatal(err)
	}
}

func readLines(yield func(string) bool) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan() && yield(lines.Text()); {
	}
}

func printRecord(partition int32, offset int64, value []byte) {
	fmt.Println(partition, offset, string(value))
}
