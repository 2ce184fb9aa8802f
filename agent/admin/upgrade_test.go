package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/gossip/base/await"
)

// fakeUpgrades rejects every signature except "good", and records its calls.
type fakeUpgrades struct {
	receiving atomic.Bool
	calls     chan string
}

func (u *fakeUpgrades) State(context.Context) (*api.UpgradeState, error) {
	return &api.UpgradeState{Package: api.Package{Version: "1.0"}, Missing: []string{"a partition"}}, nil
}

func (u *fakeUpgrades) Receive(_ context.Context, file io.Reader, signature string) error {
	if signature != "good" {
		return upgrade.ErrSignature
	}
	u.receiving.Store(true)
	defer u.receiving.Store(false)
	n, err := io.Copy(io.Discard, file)
	u.calls <- fmt.Sprintf("complete %t, failed %t", n == packageBytes, err != nil)
	return err
}

func (u *fakeUpgrades) Install(_ context.Context, o api.InstallRequest) error {
	u.calls <- "install " + o.Version
	return nil
}

func (u *fakeUpgrades) checkCall(t *testing.T, want string) {
	t.Helper()
	if got := <-u.calls; got != want {
		t.Errorf("got the call %q, want %q", got, want)
	}
}

// startUpgrades returns a client for the site port of a gateway with a fakeUpgrades.
func startUpgrades(t *testing.T) (*api.Client, *fakeUpgrades, *remoteServer) {
	u := &fakeUpgrades{calls: make(chan string, 10)}
	r := startRemote(t, func(s *Server) {
		s.ReceiveUpgrade = u.Receive
		api.GetUpgradeState.Handle(s, u.State)
		api.InstallUpgrade.Handle(s, u.Install)
	})
	return r.client(t, r.key), u, r
}

const packageBytes = 4 << 20

func newPackage() io.Reader { return bytes.NewReader(make([]byte, packageBytes)) }

func TestUpgrade(t *testing.T) {
	c, u, _ := startUpgrades(t)
	s, err := api.GetUpgradeState.Send(t.Context(), c)
	if err != nil || s.Version != "1.0" || !slices.Equal(s.Missing, []string{"a partition"}) {
		t.Fatalf("got %+v, %v; want version 1.0 and the missing partition", s, err)
	}
	await.NoError(t, errors.Join(c.SendUpgrade(t.Context(), newPackage(), packageBytes, "good"), api.InstallUpgrade.Send(t.Context(), c, api.InstallRequest{Version: "0.9+1"})))
	u.checkCall(t, `complete true, failed false`)
	u.checkCall(t, "install 0.9+1")
}

// The client gets the gateway's error even if the file is not sent completely.
func TestRejectedUpgrade(t *testing.T) {
	c, _, r := startUpgrades(t)
	if err := c.SendUpgrade(t.Context(), newPackage(), packageBytes, "bad"); err == nil || !strings.Contains(err.Error(), upgrade.ErrSignature.Error()) {
		t.Errorf("wrong signature: got %v, want %v", err, upgrade.ErrSignature)
	}
	unread := iotest.ErrReader(errors.New("the file must not be read"))
	if err := c.SendUpgrade(t.Context(), unread, upgrade.MaxBytes+1, "good"); err == nil || !strings.Contains(err.Error(), "the limit is 67108864") {
		t.Errorf("file above the limit: got %v, want an error with the limit", err)
	}
	r.ReceiveUpgrade = nil
	if err := c.SendUpgrade(t.Context(), unread, 1<<20, "good"); !errors.Is(err, api.ErrNoPackage) {
		t.Errorf("without a package: got %v, want ErrNoPackage", err)
	}
}

// slowReader returns the first 64 KiB of a file immediately, and the remainder once rest is closed.
type slowReader struct {
	io.Reader
	rest <-chan struct{}
	fail error // if not nil, returned instead of the rest
	n    int   // bytes read
}

func (s *slowReader) Read(b []byte) (int, error) {
	const begin = 64 << 10
	if s.n >= begin {
		<-s.rest
		if s.fail != nil {
			return 0, s.fail
		}
		return s.Reader.Read(b)
	}
	n, err := s.Reader.Read(b[:min(len(b), begin-s.n)])
	s.n += n
	return n, err
}

// A second upgrade is rejected while one is being received. If the client can't read its file to the end, the
// upload fails and the next one is accepted.
func TestUpgradesOneAtATime(t *testing.T) {
	c, u, r := startUpgrades(t)
	rest, done := make(chan struct{}), make(chan error, 1)
	go func() {
		done <- c.SendUpgrade(t.Context(), &slowReader{Reader: newPackage(), rest: rest, fail: errors.New("the stick is gone")}, packageBytes, "good")
	}()
	await.True(t, u.receiving.Load, "the first to be received")
	if err := c.SendUpgrade(t.Context(), newPackage(), packageBytes, "good"); err == nil || !strings.Contains(err.Error(), "another upgrade is being received") {
		t.Errorf("second upgrade: got %v, want a rejection", err)
	}
	close(rest)
	if err := <-done; err == nil || !strings.Contains(err.Error(), "the stick is gone") {
		t.Errorf("got %v, want the error of the file", err)
	}
	u.checkCall(t, `complete false, failed true`)
	await.True(t, func() bool { return len(r.upgrades) == 0 }, "the end of the first upgrade")
	if err := c.SendUpgrade(t.Context(), newPackage(), packageBytes, "good"); err != nil {
		t.Errorf("upgrade after the failed one: %v", err)
	}
}

// timedConn records the read deadline that a handler sets.
type timedConn struct {
	http.ResponseWriter
	deadline time.Time
}

func (c *timedConn) SetReadDeadline(t time.Time) error { c.deadline = t; return nil }

// The read deadline is cleared only after the whole body has been read.
func TestReadDeadlines(t *testing.T) {
	for err, hasDeadline := range map[error]bool{io.EOF: false, os.ErrDeadlineExceeded: true} {
		var upgradeConn, requestConn timedConn
		s := upgradeBody{iotest.ErrReader(err), http.NewResponseController(&upgradeConn)}
		if _, got := s.Read(nil); got != err || upgradeConn.deadline.IsZero() == hasDeadline {
			t.Errorf("upgrade whose body ends with %v: got %v, deadline %v; want a deadline: %t", err, got, upgradeConn.deadline, hasDeadline)
		}
		r := &http.Request{Body: io.NopCloser(iotest.ErrReader(err))}
		if got := readRequest(&requestConn, r, new(api.MemberRequest), api.DefaultMaxRequestBytes); !errors.Is(got, err) || requestConn.deadline.IsZero() == hasDeadline {
			t.Errorf("request whose body ends with %v: got %v, deadline %v; want a deadline: %t", err, got, requestConn.deadline, hasDeadline)
		}
	}
}
