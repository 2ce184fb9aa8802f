package admin

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/host/privdrop"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// remoteServer is a Server behind a site port.
type remoteServer struct {
	*Server
	key       sitekey.Key // of the site
	operator  *operator.Key
	port      *transport.Port
	log       await.Buffer // log of the Server
	evacuated atomic.Bool
}

// startRemote runs a remoteServer. If change is not nil, it is called before the server starts.
func startRemote(t *testing.T, change func(*Server)) *remoteServer {
	t.Helper()
	r := &remoteServer{}
	var err error
	if r.key, err = sitekey.Generate(); err != nil {
		t.Fatal(err)
	}
	if r.operator, err = operator.Generate("anna"); err != nil {
		t.Fatal(err)
	}
	if r.port, err = transport.Listen("127.0.0.1:0", r.key, "gateway-1"); err != nil {
		t.Fatal(err)
	}
	r.port.Logger = slog.New(slog.DiscardHandler)
	g := example()
	g.tails = make(chan api.TailQuery, maxTails+1)
	operators, log := &operator.Authenticator{Keys: operator.PublicKeys{r.operator.Public()}}, slog.New(slog.NewTextHandler(&r.log, nil))
	r.Server = &Server{Socket: filepath.Join(t.TempDir(), "s"), Gatherer: g, Remote: r.port.Listener(api.Protocol),
		AdmitOperator: operators.Admit, Identify: operators.Identify, Log: log,
		Audit: audit.Open(audit.Config{Data: t.TempDir(), Clock: func() string { return "" }, Logger: log})}
	api.Evacuate.Handle(r.Server, func(context.Context, api.MemberRequest) error { r.evacuated.Store(true); return nil })
	if change != nil {
		change(r.Server)
	}
	await.NoError(t, r.Listen())
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{r.Run, r.port.Run} {
		running.Go(func() {
			if err := run(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	t.Cleanup(func() { cancel(); running.Wait() })
	return r
}

// client returns a client that uses the given site key and the operator's key.
func (r *remoteServer) client(t *testing.T, key sitekey.Key) *api.Client {
	t.Helper()
	return newSitePortClient(t, r.port.Addr().String(), key, r.operator)
}

// newSitePortClient returns a client for the site port at address. by may be nil.
func newSitePortClient(t *testing.T, address string, key sitekey.Key, by *operator.Key) *api.Client {
	t.Helper()
	d, err := operator.NewDialer(by, []sitekey.Key{key})
	await.NoError(t, err)
	return api.NewRemoteClient(address, d.Dial)
}

// Operators may use all paths, and their admin requests and exports are in the audit log.
func TestRemoteClient(t *testing.T) {
	r := startRemote(t, nil)
	c := r.client(t, r.key)
	d, err := c.Status(t.Context())
	if err != nil || d.Streams[0].Partitions[0].HighWatermark != 17 {
		t.Fatalf("status: got %+v, %v; want the gateway's status", d, err)
	}
	var seen []string
	if err := c.Tail(t.Context(), api.TailQuery{Filter: "#", Limit: 2}, func(r *api.TailRecord) error {
		seen = append(seen, r.Topic)
		return nil
	}); err != nil || len(seen) != 2 {
		t.Errorf("tail: got %v, %v; want 2 records", seen, err)
	}
	if err := api.Evacuate.Send(t.Context(), c, api.MemberRequest{Name: "gateway-2", On: true}); err != nil {
		t.Error(err)
	}
	_ = api.Evacuate.Send(t.Context(), newSitePortClient(t, r.port.Addr().String(), r.key, nil), api.MemberRequest{})
	_ = api.RemoveMember.Send(t.Context(), api.NewClient(r.Socket), api.MemberRequest{})
	got := regexp.MustCompile(`action=.* result=\w+`).FindAllString(r.log.String(), -1)
	anna := `who="operator ` + r.operator.Public().Label() + `" via="site port" from=127.0.0.1`
	want := []string{
		"action=tail " + anna + " result=started",
		"action=site.evacuate " + anna + " result=ok",
		`action=site.evacuate who="holder of the site key" via="site port" from=127.0.0.1 result=denied`,
		`action=site.remove who="unix user ` + privdrop.Name(os.Getuid()) + `" via=socket from="" result=failed`,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("audit records (-want +got):\n%s", diff)
	}
}

// Clients without the site's key get no HTTP response.
func TestRemoteClientWithoutKey(t *testing.T) {
	r := startRemote(t, nil)
	other, err := sitekey.Generate()
	await.NoError(t, err)
	if _, err := r.client(t, other).Status(t.Context()); !errors.Is(err, sitekey.ErrKeyMismatch) {
		t.Errorf("another key: got %v, want ErrKeysDiffer", err)
	}
	// A client without a certificate that accepts any server.
	c, err := tls.Dial("tcp", r.port.Addr().String(), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{api.Protocol}})
	if err == nil {
		defer c.Close()
		if _, err = c.Write([]byte("GET /api/v1/status HTTP/1.0\r\n\r\n")); err == nil {
			_, err = c.Read(make([]byte, 1))
		}
	}
	if err == nil || !strings.Contains(err.Error(), "certificate required") {
		t.Errorf("no key: got %v, want a TLS error", err)
	}
	if _, err := http.Get("http://" + r.port.Addr().String() + "/api/v1/status"); err == nil {
		t.Error("request without TLS: got a response, want an error")
	}
}

// The client's error tells whether there is no gateway at the address, or one that is too old.
func TestRemoteClientWithoutGateway(t *testing.T) {
	key, err := sitekey.Generate()
	await.NoError(t, err)
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	_, err = newSitePortClient(t, web.Listener.Addr().String(), key, nil).Status(t.Context())
	if !errors.As(err, new(tls.RecordHeaderError)) {
		t.Errorf("web server at the address: got %v, want a RecordHeaderError", err)
	}

	p, err := transport.Listen(porttest.Reserve(t), key, "gateway-1") // of a version without this protocol
	await.NoError(t, err)
	p.Logger = slog.New(slog.DiscardHandler)
	p.Listener("cistern-raft")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	_, err = newSitePortClient(t, p.Addr().String(), key, nil).Status(t.Context())
	if !errors.Is(err, transport.ErrUnknownProtocol) {
		t.Errorf("gateway without this protocol: got %v, want ErrUnknownProtocol", err)
	}
	cancel()
	<-done
	if _, err = newSitePortClient(t, p.Addr().String(), key, nil).Status(t.Context()); !errors.Is(err, api.ErrUnreachable) {
		t.Errorf("closed port: got %v, want ErrUnreachable", err)
	}
}

// blockedGateway is a gateway whose Status waits until release is closed.
type blockedGateway struct {
	*gateway
	release chan struct{}
	calls   atomic.Int64 // of Status
}

func (b *blockedGateway) Status() *api.Document {
	b.calls.Add(1)
	<-b.release
	return b.gateway.Status()
}

// Connections beyond maxRemotes wait, and beyond transport.MaxPending the port closes them. Waiting
// connections are served when others close.
func TestRemoteConnectionLimit(t *testing.T) {
	s := &blockedGateway{gateway: example(), release: make(chan struct{})}
	r := startRemote(t, func(server *Server) { server.Gatherer = s })
	d, err := transport.NewDialer(r.key, "operator")
	await.NoError(t, err)
	var responded, closed atomic.Int64
	send := func() {
		t.Helper()
		c, err := d.Dial(t.Context(), r.port.Addr().String(), api.Protocol)
		await.NoError(t, err)
		t.Cleanup(func() { c.Close() })
		c.Write([]byte("GET /api/v1/status HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"))
		go func() {
			if n, _ := c.Read(make([]byte, 1)); n > 0 {
				responded.Add(1)
			} else {
				closed.Add(1)
			}
		}()
	}
	for range maxRemotes {
		send()
	}
	await.True(t, func() bool { return s.calls.Load() == maxRemotes }, "maxRemotes requests to be served")
	// The port closes one of these connections. It need not be the last one, because handshakes can complete
	// in any order.
	for range transport.MaxPending + 1 {
		send()
	}
	await.True(t, func() bool { return closed.Load() == 1 }, "one connection to be closed")
	if _, err := r.client(t, r.key).Status(t.Context()); !errors.Is(err, api.ErrHungUp) {
		t.Errorf("connection above the limit: got %v, want ErrHungUp", err)
	}
	if n := s.calls.Load(); n != maxRemotes {
		t.Errorf("got %d requests served at once, want %d", n, maxRemotes)
	}
	close(s.release)
	await.True(t, func() bool { return responded.Load() == maxRemotes+transport.MaxPending }, "the waiting requests to be served")
	await.True(t, func() bool {
		_, err := r.client(t, r.key).Status(t.Context())
		return err == nil
	}, "a new connection to be served")
}
