//go:build e2e && verify

package site

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// beforeFirstRelease stands in for the previous version while there is no tag. It is the last commit before
// 0.9.0 and uses data format 1, which cannot read packed files, so downgrading to it is not possible.
const beforeFirstRelease = "2ad84d37"

// buildPrevious builds the latest release before HEAD and returns the path of its binary.
func buildPrevious(t *testing.T) (program string, isRelease bool) {
	t.Helper()
	run := func(name string, args ...string) string {
		c := exec.CommandContext(t.Context(), name, args...)
		c.Dir = "../../.."
		out, err := c.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%sThis test needs a git clone with its history and tags.", c, err, out)
		}
		return string(out)
	}
	tags := strings.Fields(run("git", "tag", "--list", "v*", "--merged", "HEAD", "--no-contains", "HEAD", "--sort=-version:refname"))
	revision := append(tags, beforeFirstRelease)[0]
	t.Log("the previous version is", revision)
	source, dir := t.TempDir(), t.TempDir()
	archive := filepath.Join(dir, "source.tar")
	run("git", "archive", "-o", archive, revision)
	run("tar", "-xf", archive, "-C", source)
	must(t, rig.Build(t.Context(), source, dir, "cistern/agent/cistern"))
	return filepath.Join(dir, "cistern"), len(tags) > 0
}

// authPort is the port of a listener that requires authentication.
const authPort = "1884"

const authListener = "\n[[mqtt.listener]]\naddress = ':" + authPort + "'\n"

// Gateways are upgraded from the previous release to this version and back, one at a time, while devices
// publish. Each version drains the other's backlog and preserves its sessions, retained messages and users.
// (40 s)
func TestUpgradeAndBack(t *testing.T) {
	if err := checkRequirements(); err != nil {
		t.Skip(err)
	}
	program, isRelease := buildPrevious(t)
	t.Parallel() // only now, because the compiler uses all cores
	previous := rig.Binaries{Cistern: program, Upstream: programs.Upstream}
	t.Run("alone", func(t *testing.T) {
		users := filepath.Join(t.TempDir(), "users")
		must(t, os.WriteFile(users, nil, 0o600))
		s, err := start(t.Context(), previous, 1, &Site{isPrevious: true, standalone: true, toml: fmt.Sprintf("[mqtt]\npassword_file = %q\n", users) + authListener})
		must(t, err)
		closeAtEnd(t, s)
		checkUpstream(t, s, upgradeAndBack(t, s, isRelease, users))
	})
	t.Run("site", func(t *testing.T) {
		s, err := start(t.Context(), previous, 3, &Site{isPrevious: true, toml: Stream(3, 2) + authListener})
		must(t, err)
		closeAtEnd(t, s)
		finishAndCheck(t, s, upgradeAndBack(t, s, isRelease, ""))
	})
}

// upgradeAndBack changes the version of all gateways and returns the stopped devices. The uplink is down
// during the first change. Only a release guarantees that a downgrade works and that a site can mix it with
// the next version; otherwise all gateways change together. If passwordFile is set, users are added to it.
func upgradeAndBack(t *testing.T, s *Site, isRelease bool, passwordFile string) *Fleet {
	ctx := t.Context()
	subscriber := s.Subscribe(ctx, "subscriber", 1, s.Gateways...)
	f := s.StartFleet(ctx, 6, interval, devicesMove, s.Gateways...)
	kept := &persistedState{retained: map[string]string{}, passwords: map[string]string{}, passwordFile: passwordFile}
	awaitUpstream(t, s)
	versions, atOnce := []string{programs.Cistern}, len(s.Gateways)
	if isRelease {
		versions, atOnce = append(versions, s.programs.Cistern), 1
	}
	for _, program := range versions {
		s.Uplink.Cut()
		for group := range slices.Chunk(s.Gateways, atOnce) {
			g := group[0]
			kept.add(t, s, g)
			awaitAcked(t, s, 200)
			switchBinary(t, s, group, program)
			awaitAcked(t, s, 200)
			kept.add(t, s, g) // so each version also reads the changes of a peer running the other one
			kept.check(t, s)
			s.Uplink.Restore(s.Upstream.Address())
			awaitUpstream(t, s)
		}
	}
	checkReceived(t, s, f, subscriber)
	return f
}

// awaitUpstream waits until the upstream has as many records as are currently acknowledged.
func awaitUpstream(t *testing.T, s *Site) {
	t.Helper()
	awaitAcked(t, s, 100)
	acked := s.Ledger.Tally().Acked
	await.True(t, func() bool {
		n, err := s.Upstream.Count(t.Context(), stream)
		return err == nil && n >= acked
	}, "%d records upstream", acked)
}

// switchBinary restarts gateways with another binary. For a single gateway out of several, it follows the
// steps of `cistern upgrade`.
func switchBinary(t *testing.T, s *Site, group []*Gateway, program string) {
	t.Helper()
	rolling := len(group) < len(s.Gateways)
	if rolling {
		evacuate(t, s, group[0])
	}
	for _, g := range group {
		must(t, g.Terminate())
		g.SetBinary(program)
		if out, err := g.Run("check", "--json"); err != nil {
			t.Errorf("%s: %v\n%s", g.Gateway.Name, err, out)
		}
	}
	startAll(t, s, group...)
	if !s.standalone {
		must(t, s.AwaitInSync(t.Context()))
	}
	if rolling {
		evacuate(t, s, group[0], "--undo")
	}
}

// persistedState holds the retained messages and users that all gateways must have.
type persistedState struct {
	retained  map[string]string // by topic
	passwords map[string]string // by user

	passwordFile string // "" for the user store
}

// add adds a retained message and a user at a gateway.
func (k *persistedState) add(t *testing.T, s *Site, g *Gateway) {
	t.Helper()
	name := fmt.Sprint("kept-", len(k.retained))
	topic := "plant/" + name // the subscriber has to get all messages in the ledger
	seq := s.Ledger.Next(topic)
	k.retained[topic] = fmt.Sprintf(`{"seq":%d,"by":%q}`, seq, g.Address)
	s.Ledger.Published(topic, seq, []byte(k.retained[topic]))
	c := s.connect(t, g, name)
	awaitToken(t, c.Publish(topic, 1, true, k.retained[topic]))
	c.Disconnect(0)
	s.Ledger.Acked(topic, seq)

	if k.passwordFile != "" {
		out, err := exec.CommandContext(t.Context(), s.programs.Cistern, "user", "add", name, "--generate", "--file", k.passwordFile).Output()
		must(t, err)
		k.passwords[name] = strings.TrimSpace(string(out))
		return
	}
	out, err := g.Run("user", "add", name, "--generate")
	must(t, err)
	k.passwords[name], _, _ = strings.Cut(out, "\n")
}

func (k *persistedState) check(t *testing.T, s *Site) {
	t.Helper()
	for _, g := range s.Gateways {
		s.expectRetained(t, g, "plant/+", k.retained)
		for user, password := range k.passwords {
			await.True(t, func() bool { return canAuthenticate(s, g, user, password) }, "%s to authenticate at %s", user, g.Gateway.Name)
		}
		if canAuthenticate(s, g, "kept-0", "wrong") {
			t.Errorf("%s accepts a wrong password", g.Gateway.Name)
		}
	}
}

func canAuthenticate(s *Site, g *Gateway, user, password string) bool {
	c := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + net.JoinHostPort(g.IP, authPort)).SetClientID(user).
		SetUsername(user).SetPassword(password).SetAutoReconnect(false).SetCustomOpenConnectionFn((&Subscriber{site: s}).dial))
	defer c.Disconnect(0)
	token := c.Connect()
	return token.Wait() && token.Error() == nil
}
