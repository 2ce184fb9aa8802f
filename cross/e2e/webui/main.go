// Command page serves the web page with invented data, for work on its design:
//
//	go run . -gateways 500     # in this folder
//
// Its tests run the page in Chromium, with a real site. It is a separate module, so that Cistern does not
// depend on the library that controls the browser.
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
	listen := flag.String("listen", "127.0.0.1:8080", "address of the page")
	gateways := flag.Int("gateways", 3, "up to three are one site, seen from a gateway; more are a fleet, seen from the centre")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	s, err := serve(newPlant(*gateways), *listen)
	if err != nil {
		fmt.Fprintln(os.Stderr, "page:", err)
		os.Exit(1)
	}
	fmt.Printf("http://%s\n", s.Addr())
	_ = s.Run(ctx)
}

// serve returns a server with the page of p. Its Run serves it.
func serve(p *plant, address string) (*admin.Server, error) {
	s := &admin.Server{HTTP: address, Gatherer: p, Page: webui.Handler(p)}
	api.PauseDrain.Handle(s, p.PauseDrain)
	return s, s.Listen()
}
