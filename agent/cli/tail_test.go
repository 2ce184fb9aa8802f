package cli

import (
	"encoding/json"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// stubGateway serves handler on the socket of a new data directory. run runs a command with that, and returns all its output.
func stubGateway(t *testing.T, handler http.HandlerFunc) (run func(args ...string) string) {
	data, err := os.MkdirTemp("", "g") // t.TempDir is too long for a socket
	await.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(data) })
	l, err := net.Listen("unix", filepath.Join(data, "cistern.sock"))
	await.NoError(t, err)
	server := &http.Server{Handler: handler}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return func(args ...string) string {
		var out strings.Builder
		execute(await.Context(t), append(args, "--data", data), stdio{strings.NewReader(""), &out, &out})
		return out.String()
	}
}

// This host's clock may be the one whose timestamps the gateway corrects.
func TestAgesCountFromTheGatewaysTime(t *testing.T) {
	run := stubGateway(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/api/v1/clock" {
			json.NewEncoder(w).Encode(api.ClockReading{Now: time.Date(2100, 1, 1, 12, 0, 0, 0, time.UTC)})
			return
		}
		request := struct{ Since string }{r.URL.Query().Get("since")}
		json.NewDecoder(r.Body).Decode(&request)
		since, _ := time.Parse(time.RFC3339, request.Since)
		api.WriteError(w, r, &api.ProblemDetails{Detail: "since " + since.UTC().Format(time.DateTime)})
	})
	for _, command := range [][]string{{"tail"}, {"drain", "replay"}, {"drain", "skip"}} {
		if got := run(append(command, "--since", "1h")...); !strings.Contains(got, "since 2100-01-01 11:00:00") {
			t.Errorf("%s: got %q, want an hour before the gateway's time", command, got)
		}
	}
}

func TestTailMarksUncertainTimes(t *testing.T) {
	run := stubGateway(t, func(w http.ResponseWriter, _ *http.Request) {
		at := time.Date(2026, 3, 1, 14, 0, 0, 0, time.Local)
		for _, isUncertain := range []bool{false, true, true} {
			json.NewEncoder(w).Encode(api.TailRecord{Time: at, TimeUncertain: isUncertain, Topic: "a", Value: new("1")})
		}
	})
	want := `2026-03-01 14:00:00.000  a  1
A time with ? is uncertain: the gateway's clock was not set.
2026-03-01 14:00:00.000?  a  1
2026-03-01 14:00:00.000?  a  1
`
	if got := run("tail"); got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}
