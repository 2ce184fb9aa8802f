package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/fleet"
	"cistern/agent/login"
	"cistern/agent/page"
	"cistern/bridge/admission"
)

// headerTimeout is the time limit for the header of a browser's request.
const headerTimeout = 10 * time.Second

// withMetrics adds /metrics to the page.
func withMetrics(r *fleet.Reader, page http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", page)
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, request *http.Request) {
		v, err := r.View(request.Context())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		v.WriteMetrics(w)
	})
	return mux
}

// servePage serves the web page until Ctrl-C.
func (f *fleetCommand) servePage(c *cobra.Command, r *fleet.Reader) error {
	l, err := net.Listen("tcp", f.serve)
	if err != nil {
		return err
	}
	defer l.Close()
	server := http.Server{Handler: withMetrics(r, page.Handler(r)), ReadHeaderTimeout: headerTimeout}
	url := "http://" + l.Addr().String()
	switch isLocal := l.Addr().(*net.TCPAddr).IP.IsLoopback(); {
	case f.login != login.Files{}:
		guard, err := login.Open(f.login)
		if err != nil {
			return usageError("the page needs --cert-file, --key-file and --users-file", "%w", err)
		}
		l, url = guard.Protect(&server, l), "https://"+l.Addr().String()
	case !isLocal:
		return usageError("name --cert-file, --key-file and --users-file, or serve the page at localhost:8080", "other machines can reach %s, so the page needs a login there", f.serve)
	default:
		log := slog.New(slog.NewTextHandler(c.ErrOrStderr(), nil))
		server.Handler = admission.Hosts{Address: l.Addr().String(), Names: f.hosts}.Protect(server.Handler, "--hosts", log)
	}
	ctx, cancel := context.WithCancel(c.Context())
	defer cancel()
	context.AfterFunc(ctx, func() { server.Close() })
	go r.Follow(ctx)
	fmt.Fprintf(c.OutOrStdout(), "Open %s in a browser. Ctrl-C ends this program.\n", url)
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
