// Command webui serves the web UI with fake data, for working on its design:
//
//	go run . -gateways 500     # in this directory
//
// Its tests run the web UI in Chromium against a real site. It is a separate module so that Cistern does not
// depend on the browser automation library.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"

	"cistern/agent/admin"
	"cistern/agent/admin/webui"
	"cistern/agent/api"
)

func main() {
	listen := flag.String("listen", "127.0.0.1:8080", "address of the web UI")
	gateways := flag.Int("gateways", 3, "up to three are one site, seen from a gateway; more are a fleet, seen from the upstream")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	p := newPlant(*gateways)
	s, err := serve(p, p, *listen)
	if err != nil {
		fmt.Fprintln(os.Stderr, "page:", err)
		os.Exit(1)
	}
	fmt.Printf("http://%s\n", s.Addr())
	_ = s.Run(ctx)
}

// serve returns a server for the web UI of p, with its health from views. Call its Run method to start serving.
func serve(p *plant, views webui.Source, address string) (*admin.Server, error) {
	s := &admin.Server{HTTP: address, Gatherer: p, WebUI: webui.Handler(views), Topics: p.topics()}
	api.PauseDrain.Handle(s, p.PauseDrain)
	return s, s.Listen()
}
