package api_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
)

// A client reads the status of a gateway, and sends it an admin request.
func ExampleClient() {
	socket, stop := startGateway()
	defer stop()
	ctx, client := context.Background(), api.NewClient(socket)

	status, err := client.Status(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s has a backlog of %d records\n", status.Gateway.Name, status.BacklogTotal().Records)

	err = api.Evacuate.Send(ctx, client, api.MemberRequest{Name: "gateway-2", On: true})
	if errors.Is(err, fault.NoSite) {
		fmt.Println("it is a standalone gateway")
	}

	// Output:
	// gateway-1 has a backlog of 42 records
	// it is a standalone gateway
}

// startGateway stands in for a standalone gateway. A real one has its socket in the data directory.
func startGateway() (socket string, stop func()) {
	dir, err := os.MkdirTemp("", "cistern")
	if err != nil {
		log.Fatal(err)
	}
	socket = filepath.Join(dir, "cistern.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /api/v1/status", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"gateway": {"name": "gateway-1"}, "streams": [{"name": "mqtt", "backlog": {"records": 42}}]}`)
	})
	mux.HandleFunc("POST /api/v1/site/evacuate", func(w http.ResponseWriter, r *http.Request) {
		api.WriteError(w, r, api.ErrNoSite)
	})
	server := &http.Server{Handler: mux}
	go func() { _ = server.Serve(l) }()
	return socket, func() {
		server.Close()
		os.RemoveAll(dir)
	}
}
