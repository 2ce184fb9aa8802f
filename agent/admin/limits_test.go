package admin

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

func init() { evictionGrace, forwardTimeout = await.Limit, await.Limit }

// serveHandler serves h, which trusts the user names of requests. open returns once it has a response's header.
func serveHandler(t *testing.T, h http.Handler) (open func(user, path string) *http.Response) {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return func(user, path string) *http.Response {
		r, err := http.NewRequestWithContext(await.Context(t), http.MethodGet, server.URL+path, nil)
		await.NoError(t, err)
		r.SetBasicAuth(user, "")
		response, err := server.Client().Do(r)
		if err != nil {
			return &http.Response{Status: err.Error(), Body: http.NoBody}
		}
		context.AfterFunc(t.Context(), func() { response.Body.Close() })
		return response
	}
}

func TestTailsAreShared(t *testing.T) {
	for _, test := range []struct {
		running, next string
		want          int
		evicts        int // index in running, or -1
	}{
		{"a a a a", "admin", http.StatusOK, -1},
		{"a b c d", "admin", http.StatusOK, -1},
		{"admin admin admin admin", "a", http.StatusOK, -1},
		{"a a a a", "b", http.StatusOK, 0},
		{"a b c b", "d", http.StatusOK, 1},
		{"admin admin admin admin", "anna", http.StatusOK, 0},
		{"a a a a", "a", http.StatusServiceUnavailable, -1},
		{"a a b b", "b", http.StatusServiceUnavailable, -1},
		{"a b c d", "e", http.StatusServiceUnavailable, -1},
	} {
		t.Run(test.running+" then "+test.next, func(t *testing.T) {
			s, _ := start(t, example(), func(s *Server) { s.Web.ACLs = openACLs(t, openWriteACL+"user anna\ntopic readwrite #") })
			open := serveHandler(t, s.handler(authenticated))
			var tails []*http.Response
			for user := range strings.FieldsSeq(test.running) {
				tails = append(tails, open(user, "/api/v1/tail"))
			}
			if got := open(test.next, "/api/v1/tail"); got.StatusCode != test.want {
				t.Fatalf("got %s, want %d", got.Status, test.want)
			}
			if test.evicts < 0 {
				return
			}
			if rest, err := io.ReadAll(tails[test.evicts].Body); !strings.Contains(string(rest), errEvicted.Error()) {
				t.Errorf("the evicted tail ends with %q, %v; want the reason", rest, err)
			}
		})
	}
}

// Neither viewers nor the clients of the site port can lock out `cistern tail` on the gateway.
func TestSocketGetsATail(t *testing.T) {
	for _, clients := range []audience{authenticated, sitePort} {
		s, _ := start(t, example())
		h := http.Handler(http.HandlerFunc(s.tail))
		if clients == authenticated {
			h = s.identify(clients, h)
		}
		open := serveHandler(t, h)
		for _, user := range []string{"a", "b", "c", "d"} {
			if got := open(user, "/"); got.StatusCode != http.StatusOK {
				t.Fatalf("tail of %s: got %s", user, got.Status)
			}
		}
		await.NoError(t, api.NewClient(s.Socket).Tail(await.Context(t), api.TailQuery{Limit: 2}, func(*api.TailRecord) error { return nil }))
	}
}

// A user whose requests hold all the slots of a limit loses one to another user.
func TestSlowRequestsAreShared(t *testing.T) {
	for name, slots := range map[string]int{"topics": maxTopicQueries, "forward": maxForwards} {
		t.Run(name, func(t *testing.T) {
			started := make(chan struct{}, slots)
			hang := func(ctx context.Context) {
				started <- struct{}{}
				<-ctx.Done()
			}
			s, _ := start(t, example())
			h := s.topicQuery(authenticated, func(ctx context.Context, v url.Values, _ api.Viewer) (any, error) {
				if v.Get("gateway") == "slow" {
					hang(ctx)
				}
				return "done", ctx.Err()
			})
			if name == "forward" {
				slow := startRemote(t, func(s *Server) { s.Gatherer = hangingGateway{example(), hang} })
				fast := startRemote(t, func(*Server) {})
				clients := map[string]*api.Client{"slow": slow.client(t, slow.key), "fast": fast.client(t, fast.key)}
				s.Gateway = func(name string) (*api.Client, error) { return clients[name], nil }
				h = s.forward(nil)
			}
			open := serveHandler(t, s.identify(authenticated, h))
			ended := make(chan string, slots)
			for range slots {
				go func() {
					body, _ := io.ReadAll(open("device", "/api/v1/devices?gateway=slow").Body)
					ended <- string(body)
				}()
				<-started
			}
			if got := open("admin", "/api/v1/devices?gateway=fast"); got.StatusCode != http.StatusOK {
				t.Fatalf("the other user got %s", got.Status)
			}
			if got := <-ended; !strings.Contains(got, errEvicted.Error()) {
				t.Errorf("the first request to end got %q, want the eviction", got)
			}
		})
	}
}

// hangingGateway never lists its devices.
type hangingGateway struct {
	*gateway
	hang func(context.Context)
}

func (g hangingGateway) Devices(ctx context.Context, _ api.DeviceQuery) *api.DeviceList {
	g.hang(ctx)
	return &api.DeviceList{}
}
