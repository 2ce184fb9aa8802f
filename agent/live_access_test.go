package agent

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// reload applies the live options of the gateway's first config with an edit.
func (a *Agent) reload(t *testing.T, edit func(*config.Config)) {
	t.Helper()
	next := a.config
	next.MQTT.Listeners = slices.Clone(next.MQTT.Listeners)
	edit(&next)
	if keys := a.config.NeedsRestart(&next); len(keys) > 0 {
		t.Fatalf("%v need a restart", keys)
	}
	await.NoError(t, a.applyLive(await.Context(t), a.live.Load().WithLive(&next)))
}

// Each way to add, replace or remove an ACL reaches an open connection and the web UI before the reload returns.
func TestReloadAppliesACLs(t *testing.T) {
	t.Parallel()
	north, south := tempFile(t, "user anna\ntopic north\n"), tempFile(t, "user anna\ntopic south\n")
	a := newAgent(t, fmt.Sprintf("[mqtt]\npassword_file = %q\n", usersFile(t, "anna")))
	run(t, a)
	anna := logIn(t, a.awaitMQTT(t), "anna")
	topics := []string{"north", "south"}
	for _, topic := range topics {
		a.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Timestamp: 1, Key: []byte(topic), Value: []byte("21.5")})
	}
	for i, step := range []struct {
		server, listener string
		want             []string
	}{
		{north, "", topics[:1]}, {south, "", topics[1:]}, {south, north, topics[:1]}, {north, south, topics[1:]}, {north, "", topics[:1]}, {"", "", topics},
	} {
		a.reload(t, func(c *config.Config) { c.MQTT.ACLFile, c.MQTT.Listeners[0].ACLFile = step.server, step.listener })
		_, page := a.browse(t, "anna:secret", "GET /api/v1/topics")
		for _, topic := range topics {
			want := slices.Contains(step.want, topic)
			if granted, shown := maySubscribe(t, anna, topic), strings.Contains(page, `"`+topic+`"`); granted != want || shown != want {
				t.Errorf("step %d: %s is granted: %v, and shown: %v; want %v", i, topic, granted, shown, want)
			}
		}
	}
}

// An idle device receives the retained and the new messages of a filter that was denied, and its will follows the new ACL.
func TestWiderACLReachesIdleDevice(t *testing.T) {
	t.Parallel()
	a := newAgent(t, fmt.Sprintf("acl_file = %q\n[mqtt]\npassword_file = %q\n", tempFile(t, "pattern write cmnd/#\nuser app\ntopic #\n"), usersFile(t, "plug", "app")))
	run(t, a)
	address := a.awaitMQTT(t)
	app := logIn(t, address, "app")
	received := make(chan string, 8)
	record := func(_ paho.Client, m paho.Message) { received <- string(m.Payload()) }
	expect := func(want string) {
		t.Helper()
		await.True(t, func() bool { return len(received) > 0 }, "the message %s", want)
		if got := <-received; got != want {
			t.Fatalf("got the message %s, want %s", got, want)
		}
	}
	app.Subscribe("tele/#", 1, record).Wait()
	app.Publish("cmnd/plug/POWER", 1, true, "retained").Wait()

	var socket net.Conn
	options := paho.NewClientOptions().AddBroker("tcp://"+address).SetUsername("plug").SetPassword("secret").SetAutoReconnect(false).SetWill("tele/plug", "will", 1, false)
	plug := paho.NewClient(options.SetCustomOpenConnectionFn(func(*url.URL, paho.ClientOptions) (_ net.Conn, err error) {
		socket, err = new(net.Dialer).DialContext(t.Context(), "tcp", address)
		return socket, err
	}))
	plug.Connect().Wait()
	plug.Subscribe("cmnd/plug/#", 1, record).Wait()
	await.True(t, func() bool { return a.warns(api.RequestsRejected, "cmnd/plug/#") }, "a warning about the filter")

	a.reload(t, func(c *config.Config) { c.MQTT.Listeners[0].ACLFile = tempFile(t, "pattern #\n") })
	expect("retained")
	app.Publish("cmnd/plug/POWER", 1, false, "new").Wait()
	expect("new")
	await.True(t, func() bool { return len(a.Status().MQTT.Problems) == 0 }, "the end of the problem")
	await.NoError(t, socket.(*net.TCPConn).CloseWrite())
	expect("will")
}

// warns reports whether the status has a warning with this code and text.
func (a *Agent) warns(code api.Code, text string) bool {
	return slices.ContainsFunc(a.Status().Health, func(w api.ActiveWarning) bool { return w.Code == code && strings.Contains(w.Detail, text) })
}

// The first CRL ends the MQTT and Kafka connections of a revoked certificate, and no others.
func TestReloadAppliesFirstCRL(t *testing.T) {
	t.Parallel()
	ca := certstest.New(t, "authority")
	cert, key := ca.Issue("localhost")
	secure := fmt.Sprintf("cert_file = %q\nkey_file = %q\nca_file = %q\n", cert, key, ca.File)
	kafkaAddress := porttest.Reserve(t)
	a := newAgent(t, fmt.Sprintf("%s[kafka]\nlisten = %q\n%[1]s", secure, kafkaAddress))
	run(t, a)
	address := a.awaitMQTT(t)
	pairs, devices, consumers := map[string]tls.Certificate{}, map[string]paho.Client{}, map[string]*kgo.Client{}
	for _, name := range []string{"stolen", "other"} {
		cert, key := ca.Issue(name)
		pairs[name] = certstest.Load(t, cert, key)
		c := &tls.Config{RootCAs: ca.Pool, ServerName: "localhost", Certificates: []tls.Certificate{pairs[name]}}
		devices[name] = paho.NewClient(paho.NewClientOptions().AddBroker("ssl://" + address).SetTLSConfig(c).SetAutoReconnect(false))
		connect := devices[name].Connect()
		connect.Wait()
		await.NoError(t, connect.Error())
		defer devices[name].Disconnect(0)
		consumers[name] = newClient(t, kafkaAddress, kgo.DialTLSConfig(c))
		await.NoError(t, consumers[name].Ping(await.Context(t)))
	}
	crl := ca.Revoke(pairs["stolen"])
	a.reload(t, func(c *config.Config) { c.MQTT.Listeners[0].CRLFile, c.Kafka.CRLFile = crl, crl })
	await.True(t, func() bool { return !devices["stolen"].IsConnectionOpen() }, "the end of the MQTT connection")
	await.True(t, func() bool { return consumers["stolen"].Ping(await.Context(t)) != nil }, "the end of the Kafka connection")
	await.NoError(t, consumers["other"].Ping(await.Context(t)))
	if !maySubscribe(t, devices["other"], "a") {
		t.Error("the other device is denied")
	}
}

// A section without a user is reported by the check until the user is added, and by the status if it has a deny.
func TestUnknownUserInACL(t *testing.T) {
	t.Parallel()
	rules := tempFile(t, "pattern #\nuser press\ntopic deny door\nuser later\ntopic read $SYS/#\n")
	a := newAgent(t, fmt.Sprintf("[mqtt]\npassword_file = %q\nacl_file = %q\n", usersFile(t, "anna"), rules))
	run(t, a)
	a.awaitMQTT(t)
	checkWarns := func(text string) bool {
		warnings, err := check.Config(a.config)
		await.NoError(t, err)
		return strings.Contains(strings.Join(warnings, "\n"), text)
	}
	await.True(t, func() bool { return a.warns(api.ConfigInvalid, `:2: no user "press"`) }, "a warning about the deny")
	if !checkWarns(`"press"`) || !checkWarns(`"later"`) || a.warns(api.ConfigInvalid, "later") {
		t.Error("the check must report both sections, and the status only the deny")
	}
	await.NoError(t, a.access.Users.Put(await.Context(t), userlist.Change{Name: "press", Value: a.access.Users.Get("anna")}))
	if checkWarns(`"press"`) {
		t.Error("the check does not see the new user")
	}
	await.True(t, func() bool { return len(a.access.IneffectiveRules()) == 0 }, "the end of the warning")
}

// While an ACL moves from [mqtt] to a listener, that listener's clients are never without one.
func TestMovedACLLeavesNoGap(t *testing.T) {
	t.Parallel()
	rules := tempFile(t, "pattern read a\n")
	a := newAgent(t, fmt.Sprintf("[mqtt]\nacl_file = %q\n", rules))
	run(t, a)
	a.awaitMQTT(t)
	moved := a.config
	moved.MQTT.ACLFile = ""
	moved.MQTT.Listeners = slices.Clone(moved.MQTT.Listeners)
	moved.MQTT.Listeners[0].ACLFile = rules
	client := a.access.ACL().Permissions("", "c")
	a.access.SetACLs(&moved, func() {
		if client.MayPublish("a") {
			t.Error("the client may publish before its listener has the ACL")
		}
	})
	if !client.IsUnrestricted() {
		t.Error("the ACL of [mqtt] is still in effect")
	}
}
