package cli

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// stubGateway serves handler on the socket of a new data directory. run runs a command with that, and returns all its output.
func stubGateway(t *testing.T, handler http.HandlerFunc) (run func(args ...string) string) {
	data := newHost(t).dir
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

// gappySource has a gap, and then a record.
type gappySource struct{ admin.Gatherer }

func (gappySource) Tail(_ context.Context, q api.TailQuery, emit func(*api.TailRecord) error) error {
	if q.OnGap != nil {
		if err := q.OnGap(api.TailGap{Stream: "mqtt", Partition: 1, From: 5, To: 8, Reason: "lost"}); err != nil {
			return err
		}
	}
	return emit(&api.TailRecord{Topic: "a"})
}

func TestTailWarnsOfGaps(t *testing.T) {
	data := newHost(t).dir
	server := &admin.Server{Socket: filepath.Join(data, "cistern.sock"), Gatherer: gappySource{}}
	serve(t, server)
	const skipped = "skipped 3 records of mqtt/1 at offset 5: lost"
	for format, wantEnd := range map[string]string{"--follow": "a  (null)\n", "--json": `"value":null}` + "\n", "--csv": "INCOMPLETE," + skipped + ",,,,,,,\n"} {
		var out, errOut strings.Builder
		execute(await.Context(t), []string{"tail", format, "--data", data}, stdio{nil, &out, &errOut})
		if errOut.String() != "Warning: "+skipped+"\n" || !strings.HasSuffix(out.String(), wantEnd) {
			t.Errorf("%s: got %q and on stderr %q, want the end %q and a warning", format, &out, &errOut, wantEnd)
		}
	}

	var lines strings.Builder
	await.NoError(t, api.NewClient(server.Socket).Copy(await.Context(t), "/api/v1/tail", &lines))
	if strings.Count(lines.String(), "\n") != 1 {
		t.Errorf("a client that did not ask for gaps got %q, want only the record", &lines)
	}
}
