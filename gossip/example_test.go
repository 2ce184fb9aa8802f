package gossip_test

import (
	"context"
	"fmt"
	"log"
	"sync"

	"cistern/gossip"
	"cistern/gossip/transport/sitekey"
)

// This example starts two members that share a site key, and waits until the first one has discovered the second.
func Example() {
	key, err := sitekey.Generate()
	if err != nil {
		log.Fatal(err)
	}
	first, err := gossip.New(gossip.Config{Name: "gateway-1", Bind: "127.0.0.1:0", Key: key})
	if err != nil {
		log.Fatal(err)
	}
	second, err := gossip.New(gossip.Config{Name: "gateway-2", Bind: "127.0.0.1:0", Key: key, Join: []string{first.Addr()}})
	if err != nil {
		log.Fatal(err)
	}
	changed, stopWatching := first.Watch()
	defer stopWatching()

	ctx, leave := context.WithCancel(context.Background())
	var running sync.WaitGroup
	defer running.Wait()
	defer leave()
	for _, membership := range []*gossip.Membership{first, second} {
		running.Go(func() {
			if err := membership.Run(ctx); err != nil {
				log.Fatal(err)
			}
		})
	}

	for len(first.Members()) < 2 {
		<-changed
	}
	for _, member := range first.Members() {
		fmt.Println(member.Name, member.State)
	}
	// Output:
	// gateway-1 alive
	// gateway-2 alive
}
