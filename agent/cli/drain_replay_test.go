package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

func TestParseTime(t *testing.T) {
	now := time.Date(2026, 3, 8, 12, 0, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"now":                       "2026-03-08T11:00:00Z",
		"90m":                       "2026-03-08T09:30:00Z",
		"7d":                        "2026-03-01T11:00:00Z",
		"2026-03-01":                "2026-02-28T23:00:00Z",
		"2026-03-01 08:00":          "2026-03-01T07:00:00Z",
		"2026-03-01 08:00:01.250":   "2026-03-01T07:00:01.25Z", // as tail prints it
		"2026-03-01T08:00:01.250Z":  "2026-03-01T08:00:01.25Z", // as errors print it
		"2026-03-01 08:00:00-05:00": "2026-03-01T13:00:00Z",
		"1772352000":                "2026-03-01T08:00:00Z",
		"1772352000250":             "2026-03-01T08:00:00.25Z",

		"": "", "0": "", "4711": "", "-2h": "", "yesterday": "", "2026-02-30": "", "08:00": "",
	} {
		got := ""
		if at, ok := parseTime(text, now); ok {
			got = at.UTC().Format(time.RFC3339Nano)
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

// The command succeeds only if the gateway reports the end of a replay without a problem.
func TestReplayResult(t *testing.T) {
	for name, c := range map[string]struct {
		progress status.ReplayProgress
		err      error
		complete bool
		output   string
	}{
		"complete":    {status.ReplayProgress{Records: 5, Sent: 5, Backlog: 2}, nil, true, "replayed 5 records, with the header cistern.replayed=id\nleft to the drain: 2 records"},
		"rejected":    {status.ReplayProgress{Records: 5, Sent: 4, Problems: []string{"too large"}}, nil, false, "failed: too large"},
		"ended early": {status.ReplayProgress{Records: 5, Sent: 4}, errors.New("stopping"), false, "replayed 4 of 5 records"},
	} {
		server := &admin.Server{Socket: filepath.Join(t.TempDir(), "s")}
		server.Replay = func(_ context.Context, _ api.ReplayRequest, report func(api.ReplayProgress)) error {
			report(api.ReplayProgress{ID: "id", ReplayProgress: c.progress})
			return c.err
		}
		await.NoError(t, server.Listen())
		go server.Run(t.Context())
		for flag, want := range map[string]string{"false": c.output, "true": map[bool]string{true: `"complete": true`, false: `"complete": false`}[c.complete]} {
			var out strings.Builder
			command := newDrainReplay()
			command.SetContext(t.Context())
			command.SetOut(&out)
			await.NoError(t, command.Flags().Set("json", flag))
			err := new(replayFlags).run(command, api.NewClient(server.Socket), nil)
			if (err == nil) != c.complete || !strings.Contains(out.String(), want) {
				t.Errorf("%s: got %q and error %v; want %q, and success: %v", name, out.String(), err, want, c.complete)
			}
		}
	}
}

func TestReplayMeter(t *testing.T) {
	reports := []status.ReplayProgress{
		{Records: 10, Searching: true},
		{Records: 400, WaitReason: "the uplink is down"},
		{Records: 400, WaitReason: "the uplink is down"},
		{Records: 400, Sent: 100},
		{Records: 400, Sent: 200},
	}
	for terminal, want := range map[bool]string{
		false: "waiting: the uplink is down\n0 %, 0 of 400 records, waiting\n50 %, 200 of 400 records, 10s left\n",
		true: "\r[--------------------] searching: 10 records so far\rwaiting: the uplink is down\n" +
			strings.Repeat("\r[--------------------] 0 %, 0 of 400 records, waiting", 2) +
			"\r[#####---------------] 25 %, 100 of 400 records\r[##########----------] 50 %, 200 of 400 records, 10s left",
	} {
		var out strings.Builder
		m := replayMeter{progressBar: progressBar{out: &out, terminal: terminal}}
		for i, p := range reports {
			m.show(&api.ReplayProgress{ReplayProgress: p}, time.Unix(int64(5*i), 0))
		}
		if got := strings.ReplaceAll(out.String(), "\x1b[K", ""); got != want {
			t.Errorf("terminal %v:\ngot  %q\nwant %q", terminal, got, want)
		}
	}
}

// The end of the session interrupts a replay like Ctrl-C.
func TestReplayAfterHangup(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("needs SIGHUP")
	}
	// If the tests run under nohup, the command would ignore the signal. Asking for it once ends that.
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	signal.Stop(hangups)
	server := &admin.Server{Socket: filepath.Join(t.TempDir(), "s")}
	server.Replay = func(ctx context.Context, _ api.ReplayRequest, _ func(api.ReplayProgress)) error {
		self, _ := os.FindProcess(os.Getpid())
		if err := self.Signal(syscall.SIGHUP); err != nil {
			return err
		}
		<-ctx.Done()
		return ctx.Err()
	}
	await.NoError(t, server.Listen())
	go server.Run(t.Context())
	command := newDrainReplay()
	command.SetContext(t.Context())
	if err := new(replayFlags).run(command, api.NewClient(server.Socket), nil); err == nil || err.Error() != "interrupted" {
		t.Errorf("got error %v, want interrupted", err)
	}
}
