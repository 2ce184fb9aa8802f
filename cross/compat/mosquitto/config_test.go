//go:build e2e

package mosquitto

import (
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

// pick returns a random choice.
func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func oneIn(rng *rand.Rand, n int) bool { return rng.IntN(n) == 0 }

// The users in the password file. Each user's password is the same as its name. The observer has access to
// every topic on the first listener, which the harness needs in order to see what a broker has accepted.
const observer = "observer"

var users = []string{"alice", "bob", "carol"}

// topics lists the topics that clients publish to. Some contain user names as levels, to exercise ACL
// patterns.
var topics = []string{"hall/temp", "hall/door", "hall/pump/set", "cloud/events/a", "up/x", "down/y", "state", "alice/out", "bob/out", "status/c1", "status/c3"}

// scenario is a generated configuration. Ports and paths are filled in when it is written.
type scenario struct {
	perListener bool
	listeners   []listener
	general     []string
	bridges     []bridge
	useInclude  bool // the listeners after the first are in an include_dir
	acls        [2]string

	restartTimeout time.Duration // how long a Mosquitto bridge waits before it reconnects, in whole seconds
}

type listener struct {
	host      string
	lines     []string // all directives except those for security and TLS
	security  []string // global unless scenario.perListener is set
	tls       []string
	websocket bool
}

func newScenario(rng *rand.Rand) *scenario {
	s := &scenario{perListener: oneIn(rng, 2), useInclude: oneIn(rng, 3), acls: [2]string{newACL(rng), newACL(rng)}, restartTimeout: time.Second}
	for i := range 1 + rng.IntN(4) {
		l := listener{host: "127.0.0.1", security: newSecurity(rng, i == 0)}
		if i > 0 {
			l.host, l.websocket = pick(rng, "127.0.0.1", "127.0.0.2"), oneIn(rng, 6)
			l.lines, l.tls = newListenerLines(rng, l.websocket), newTLS(rng, l.websocket)
		}
		s.listeners = append(s.listeners, l)
	}
	for _, line := range []string{"queue_qos0_messages true", "persistence false", "max_inflight_messages 20", "retain_available true"} {
		if oneIn(rng, 4) {
			s.general = append(s.general, line)
		}
	}
	// Mosquitto 2.0.11 loses one QoS 1 message for each queued QoS 0 message that helps fill its in-flight
	// window when a session resumes.
	if slices.Contains(s.general, "queue_qos0_messages true") {
		s.general = append(s.general, "max_inflight_messages 1000")
	}
	if oneIn(rng, 2) {
		for _, name := range remotes[:1+rng.IntN(2)] {
			s.bridges = append(s.bridges, newBridge(rng, name, 1+rng.IntN(4)))
		}
	}
	return s
}

// boolean returns a config line that sets a boolean directive. Mosquitto ignores anything after the value.
func boolean(rng *rand.Rand, directive string, value bool) string {
	return fmt.Sprint(directive, pick(rng, " ", "  "), value, pick(rng, "", "", " # a remark", " "))
}

func newSecurity(rng *rand.Rand, acceptsObserver bool) (lines []string) {
	hasPasswords, anonymous := !oneIn(rng, 3), oneIn(rng, 2)
	if !hasPasswords && (acceptsObserver || !oneIn(rng, 4)) {
		anonymous = true
	}
	if hasPasswords {
		lines = append(lines, "password_file DIR/passwd")
	}
	if anonymous || oneIn(rng, 2) {
		lines = append(lines, boolean(rng, "allow_anonymous", anonymous))
	}
	if oneIn(rng, 2) {
		lines = append(lines, fmt.Sprint("acl_file DIR/acl", rng.IntN(2)))
	}
	rng.Shuffle(len(lines), func(i, j int) { lines[i], lines[j] = lines[j], lines[i] })
	return lines
}

func newListenerLines(rng *rand.Rand, websocket bool) (lines []string) {
	if websocket {
		lines = append(lines, "protocol websockets")
	}
	if oneIn(rng, 6) {
		lines = append(lines, boolean(rng, "use_username_as_clientid", true))
	}
	if oneIn(rng, 25) {
		lines = append(lines, pick(rng, "mount_point tenant/", "max_qos 1")) // the importer reports these
	}
	return lines
}

func newTLS(rng *rand.Rand, websocket bool) []string {
	if websocket || oneIn(rng, 2) {
		return nil
	}
	if oneIn(rng, 4) { // the layout of Let's Encrypt
		return []string{"certfile DIR/leaf.crt", "keyfile DIR/leaf.key", "cafile DIR/intermediate.crt"}
	}
	lines := []string{"certfile DIR/server.crt", "keyfile DIR/server.key", "cafile DIR/ca.crt"}
	if oneIn(rng, 4) {
		lines = append(lines, "tls_version "+pick(rng, "tlsv1.2", "tlsv1.3"))
	}
	if !oneIn(rng, 3) {
		lines = append(lines, boolean(rng, "require_certificate", true), boolean(rng, "use_identity_as_username", oneIn(rng, 2)))
		if oneIn(rng, 2) {
			lines = append(lines, "crlfile DIR/ca.crl")
		}
	}
	return lines
}

func newACL(rng *rand.Rand) string {
	var lines []string
	rules := func() {
		for range rng.IntN(5) {
			access := pick(rng, "read ", "write ", "readwrite ", "readwrite ", "", "deny ")
			lines = append(lines, "topic "+access+pick(rng, "#", "#", "hall/#", "hall/+", "+/out", "+/+/set", pick(rng, topics...)))
		}
	}
	rules() // for anonymous clients
	for _, user := range users {
		if !oneIn(rng, 5) {
			lines = append(lines, "", "user "+user)
			rules()
		}
	}
	for range rng.IntN(3) {
		lines = append(lines, "pattern "+pick(rng, "read ", "write ", "readwrite ", "deny ")+pick(rng, "%u/#", "status/%c"))
	}
	return strings.Join(append(lines, "user "+observer, "topic readwrite #"), "\n") + "\n"
}

// write writes the config file for one broker to a new directory and returns its path. The files that it
// refers to are in dir.
func (s *scenario) write(t *testing.T, dir string, ports []int, remotes map[string]*remote) string {
	own := t.TempDir()
	lines := slices.Concat([]string{"user root", "set_tcp_nodelay true", fmt.Sprint("per_listener_settings ", s.perListener)}, s.general)
	if !s.perListener {
		lines = append(lines, s.listeners[0].security...)
	}
	var included []string
	for i, l := range s.listeners {
		block := slices.Concat([]string{"", fmt.Sprint("listener ", ports[i], " ", l.host)}, l.lines, l.tls)
		if s.perListener {
			block = append(block, l.security...)
		}
		if s.useInclude && i > 0 {
			included = append(included, block...)
		} else {
			lines = append(lines, block...)
		}
	}
	for _, b := range s.bridges {
		lines = append(lines, "", "connection "+b.name, "address "+remotes[b.name].link.Address(), fmt.Sprint("restart_timeout ", s.restartTimeout.Seconds()))
		lines = append(lines, b.lines...)
	}
	fill := strings.NewReplacer("DIR", dir)
	if included != nil {
		await.NoError(t, os.Mkdir(filepath.Join(own, "conf.d"), 0o700))
		writeFile(t, filepath.Join(own, "conf.d", "more.conf"), fill.Replace(strings.Join(included, "\n")+"\n"))
		lines = append(lines, "include_dir "+filepath.Join(own, "conf.d"))
	}
	return writeFile(t, filepath.Join(own, "mosquitto.conf"), fill.Replace(strings.Join(lines, "\n")+"\n"))
}

func writeFile(t *testing.T, path, text string) string {
	t.Helper()
	await.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// files holds the files that a scenario refers to, and the certificates of its clients.
type files struct {
	dir   string
	ca    *certstest.CA
	certs map[string]tls.Certificate // by user; also "revoked" and "foreign", which both claim to be alice
}

func (s *scenario) writeFiles(t *testing.T) *files {
	f := &files{dir: t.TempDir(), ca: certstest.New(t, "ca"), certs: map[string]tls.Certificate{}}
	add := func(name, from string) {
		text, err := os.ReadFile(from)
		await.NoError(t, err)
		writeFile(t, filepath.Join(f.dir, name), string(text))
	}
	addPair := func(name string, ca *certstest.CA) {
		cert, key := ca.Issue(name)
		add(name+".crt", cert)
		add(name+".key", key)
	}
	issue := func(ca *certstest.CA, user string) tls.Certificate {
		cert, key := ca.Issue(user)
		return certstest.Load(t, cert, key)
	}
	intermediate := f.ca.Intermediate("intermediate")
	addPair("server", f.ca)
	addPair("leaf", intermediate)
	add("ca.crt", f.ca.File)
	add("intermediate.crt", intermediate.File)
	f.certs["revoked"], f.certs["foreign"] = issue(f.ca, "alice"), issue(certstest.New(t, "foreign"), "alice")
	add("ca.crl", f.ca.RevokeUntil(time.Now().AddDate(0, 1, 0), f.certs["revoked"]))

	passwords := observer + ":" + observer + "\n"
	for _, user := range users {
		f.certs[user], passwords = issue(f.ca, user), passwords+user+":"+user+"\n"
	}
	if out, err := exec.Command("mosquitto_passwd", "-U", writeFile(t, filepath.Join(f.dir, "passwd"), passwords)).CombinedOutput(); err != nil {
		t.Fatalf("mosquitto_passwd: %v\n%s", err, out)
	}
	for i, acl := range s.acls {
		writeFile(t, filepath.Join(f.dir, fmt.Sprint("acl", i)), acl)
	}
	return f
}

// mayDiffer reports whether the scenario uses anything that the importer reports as a difference.
func (s *scenario) mayDiffer() bool {
	for i, l := range s.listeners {
		text := strings.Join(slices.Concat(l.lines, s.security(i)), "\n")
		acceptsClients := strings.Contains(text, "password_file") || strings.Contains(text, "allow_anonymous")
		if !acceptsClients || strings.Contains(text, "mount_point") || strings.Contains(text, "max_qos") {
			return true
		}
	}
	return false
}

// security returns the security directives that apply to a listener.
func (s *scenario) security(listener int) []string {
	if !s.perListener {
		listener = 0
	}
	return s.listeners[listener].security
}

// hasNoPermissions reports whether a client is subject to an ACL that denies it every topic.
func (s *scenario) hasNoPermissions(in connectParams) bool {
	for i, acl := range s.acls {
		if slices.Contains(s.security(in.listener), fmt.Sprint("acl_file DIR/acl", i)) {
			return !slices.ContainsFunc(append(slices.Clone(topics), in.user+"/out", "status/"+in.id), func(topic string) bool { return allows(acl, in, topic) })
		}
	}
	return false
}

// allows reports whether a generated ACL lets a client read or write a topic. It assumes that a matching deny
// rule overrides all others.
func allows(acl string, in connectParams, topic string) (allowed bool) {
	section, names := "", strings.NewReplacer("%u", in.user, "%c", in.id)
	for line := range strings.Lines(acl) {
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		last := words[len(words)-1]
		if words[0] == "user" {
			section = last
			continue
		}
		applies := section == in.user
		if words[0] == "pattern" {
			applies = in.user != "" || !strings.Contains(last, "%u")
		}
		if applies && packet.Match(names.Replace(last), topic) {
			if words[1] == "deny" {
				return false
			}
			allowed = true
		}
	}
	return allowed
}
