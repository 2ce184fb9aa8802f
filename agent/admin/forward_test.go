package admin

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/fault"
)

// A request that names another gateway gets that gateway's response, and is not forwarded a second time.
func TestForward(t *testing.T) {
	b := example()
	b.doc.Gateway.Name, b.devices = "b", []status.Device{{Client: "press-7"}, {Client: "valve"}}
	port := startRemote(t, func(s *Server) {
		s.Gatherer = b
		s.Gateway = func(name string) (*api.Client, error) { return nil, fmt.Errorf("b was asked for %q", name) }
	})
	s, _ := start(t, example())
	s.Gateway = func(name string) (*api.Client, error) {
		switch name {
		case "a":
			return nil, nil
		case "b":
			return port.client(t, port.key), nil
		case "c":
			return api.NewClient("/none"), nil
		}
		return nil, errors.New("no such gateway")
	}
	for path, want := range map[string]string{
		"/api/v1/status?gateway=a":               `"name": "g\"1"`,
		"/api/v1/status?gateway=b":               `"name": "b"`,
		"/api/v1/devices?gateway=a":              `"total": 0`,
		"/api/v1/devices?gateway=b&filter=press": `"total": 1`,
		"/api/v1/status?gateway=c":               `c: /none: no gateway is running there`,
		"/api/v1/status?gateway=d":               "no such gateway",
	} {
		if code, body := get(t, "http://"+s.Addr().String()+path); !strings.Contains(body, want) || (code == http.StatusOK) != !strings.Contains(body, `"urn:cistern:error:`) {
			t.Errorf("%s: got %d %s, want %s", path, code, body, want)
		}
	}
	for path, want := range map[string]fault.Code{"status?gateway=c": fault.Unavailable, "devices?gateway=b&site=typo": fault.Invalid} {
		if _, err := api.NewClient(s.Socket).Get(t.Context(), api.BasePath+path); !errors.Is(err, want) {
			t.Errorf("%s: got %q (%v), want %q", path, fault.CodeOf(err), err, want)
		}
	}
	c := api.NewClient(s.Socket).ForGateway("b")
	if d, err := c.Status(t.Context()); err != nil || d.Gateway.Name != "b" {
		t.Errorf("status of b through a: got %+v, %v", d, err)
	}
	if l, err := c.Devices(t.Context(), api.DeviceQuery{Filter: "valve"}); err != nil || !slices.ContainsFunc(l.Devices, func(d api.Device) bool { return d.Client == "valve" }) {
		t.Errorf("devices of b through a: got %+v, %v", l, err)
	}
}
