package admin

import (
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
	"cistern/gossip/transport"
)

// The site key is on every gateway's disk, so by itself it only authorizes requests between gateways.
func TestRequestsNeedOperator(t *testing.T) {
	r := startRemote(t, nil)
	guest := newSitePortClient(t, r.port.Addr().String(), r.key, nil)
	betweenGateways := []string{"POST /api/v1/drain/pause", "POST /api/v1/drain/retry", "POST /api/v1/drain/replayable", "POST /api/v1/drain/replay",
		"POST /api/v1/drain/search", "POST /api/v1/drain/skip-matching/local", "POST /api/v1/dismiss/local", "POST /api/v1/devices/roster", "POST /api/v1/auth", "POST /api/v1/uplink/check"}
	for pattern := range api.Routes() {
		method, path, _ := strings.Cut(pattern, " ")
		for name, c := range map[string]*api.Client{"site's key": guest, "operator's key": r.client(t, r.key)} {
			mayPass := name == "operator's key" || method == http.MethodGet || slices.Contains(betweenGateways, pattern)
			body, err := c.Request(t.Context(), method, path, []byte("not a request"))
			if err == nil {
				body.Close()
			}
			if rejected := err != nil && err.Error() == operator.ErrNoKey.Error(); rejected == mayPass {
				t.Errorf("%s with the %s: got %v, want rejected = %t", pattern, name, err, !mayPass)
			}
		}
	}
	if _, err := guest.Status(t.Context()); err != nil {
		t.Errorf("status with the site's key: %v", err)
	}
}

// Someone who steals a disk can pose as a gateway and relay an operator's connection to a real gateway. The
// operator's proof is only valid at the thief's gateway, so the real one rejects the relayed request.
func TestRelayedOperatorIsRejected(t *testing.T) {
	r := startRemote(t, nil)
	thief, err := transport.Listen("127.0.0.1:0", r.key, "gateway-1")
	await.NoError(t, err)
	defer thief.Close()
	go thief.Run(t.Context())
	l := thief.Listener(api.Protocol)
	sent := make(chan error, 1)
	go func() {
		sent <- api.Evacuate.Send(t.Context(), newSitePortClient(t, thief.Addr().String(), r.key, r.operator), api.MemberRequest{Name: "gateway-2", On: true})
	}()
	fromOperator, err := l.Accept()
	await.NoError(t, err)
	defer fromOperator.Close()
	d, err := transport.NewDialer(r.key, "operator.cistern.internal") // the thief can choose any name
	await.NoError(t, err)
	toGateway, err := d.Dial(t.Context(), r.port.Addr().String(), api.Protocol)
	await.NoError(t, err)
	go relay(toGateway, fromOperator)
	go relay(fromOperator, toGateway)
	if err := <-sent; err == nil || !strings.Contains(err.Error(), "is not one of this gateway's") {
		t.Errorf("request through the thief's gateway: got %v, want a rejection", err)
	}
	if r.evacuated.Load() {
		t.Error("the gateway executed the request")
	}
}

func relay(to, from net.Conn) {
	_, _ = io.Copy(to, from)
	to.Close()
}

// Every request that may change something, or that returns records or secrets, is in the audit log.
func TestRequestsAreAudited(t *testing.T) {
	r := startRemote(t, func(s *Server) {
		s.Bundle = map[string]func(io.Writer) error{"log.txt": func(io.Writer) error { return nil }}
	})
	patterns := map[string]string{"GET /api/v1/tail?last=-1": "tail", "GET /api/v1/bundle/log.txt": "bundle", "GET /debug/pprof/": "profile"}
	readOnly := []string{"POST /api/v1/config/validate", "POST /api/v1/uplink/check", "POST /api/v1/devices/roster", "POST /api/v1/auth"}
	for pattern := range api.Routes() {
		if strings.HasPrefix(pattern, "POST ") && !slices.Contains(readOnly, pattern) {
			patterns[pattern] = auditAction(pattern)
		}
	}
	for pattern, action := range patterns {
		method, path, _ := strings.Cut(pattern, " ")
		if body, err := api.NewClient(r.Socket).Request(t.Context(), method, path, []byte("no request")); err == nil {
			body.Close()
		}
		await.True(t, func() bool { return strings.Contains(r.log.String(), " action="+action+" ") }, "a record for %s", pattern)
	}
}
