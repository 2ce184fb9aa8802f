//go:build e2e

package agent

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// In a multi-node site, two users share a client ID, the operator frees the ID, and a removed user is
// disconnected from another gateway.
func TestAccessOnSite(t *testing.T) {
	t.Parallel()
	var addresses [2]string
	gateways := runTwo(t, func(i int, c *config.Config) {
		addresses[i] = porttest.Reserve(t)
		c.MQTT.Listeners = []mqtt.Listener{{Address: addresses[i]}}
		c.MQTT.PasswordFile = filepath.Join(t.TempDir(), "users") // so that the loopback listener requires authentication
		if err := os.WriteFile(c.MQTT.PasswordFile, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	})
	a, b := gateways[0], gateways[1]
	await.True(t, func() bool { return a.isReady.Load() && b.isReady.Load() }, "the MQTT servers")
	hash, _ := users.Hash("secret", true)
	ctx := await.Context(t)
	if err := a.access.Users.Put(ctx, userlist.Change{Name: "adam", Value: hash}, userlist.Change{Name: "eve", Value: hash}); err != nil {
		t.Fatal(err)
	}
	await.True(t, func() bool { return b.access.Verifier.Has("eve") }, "the users at the other gateway")
	connect := func(at int, user string) paho.Client {
		t.Helper()
		c := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + addresses[at]).SetClientID("plc").SetUsername(user).SetPassword("secret").
			SetCleanSession(user == "adam").SetProtocolVersion(4).SetKeepAlive(0).SetAutoReconnect(false))
		if token := c.Connect(); token.Wait() && token.Error() != nil {
			t.Fatalf("%s: %v", user, token.Error())
		}
		t.Cleanup(func() { c.Disconnect(0) })
		return c
	}
	awaitEnd := func(c paho.Client, reason string) {
		t.Helper()
		await.True(t, func() bool { return !c.IsConnectionOpen() }, "the connection to close: %s", reason)
	}
	device := connect(0, "adam")
	await.True(t, func() bool { o, _ := b.servers.SessionStore().IDOwner("plc"); return o.User == "adam" }, "the id's owner at the other gateway")
	squatter := connect(1, "eve")
	await.True(t, func() bool { _, ok := a.sessions.Get(session.Key("plc", "eve")); return ok }, "the session at the other gateway")
	device.Disconnect(0)
	device = connect(0, "adam")
	for _, c := range []paho.Client{device, squatter} {
		if token := c.Publish("a", 1, false, "x"); token.Wait() && token.Error() != nil {
			t.Fatalf("a message while two users have the id: %v", token.Error())
		}
	}
	if all := b.Status().MQTT.Problems; len(all) != 1 || all[0].Kind != problem.ClientIDShared || all[0].User != "eve" {
		t.Errorf("got the problems %+v, want one for eve's use of the id", all)
	}

	if err := a.servers.ForgetDevice(ctx, api.DeviceRequest{Client: "plc"}); err != nil {
		t.Fatal(err)
	}
	awaitEnd(device, "the id was freed")
	awaitEnd(squatter, "the id was freed at another gateway")
	if err := a.servers.ForgetDevice(ctx, api.DeviceRequest{Client: "plc"}); !errors.Is(err, session.ErrUnknownClient) {
		t.Errorf("the second time: got %v, want ErrUnknownClient", err)
	}

	device = connect(0, "eve")
	if err := b.access.Users.Put(ctx, userlist.Change{Name: "eve", Value: userlist.Removed}); err != nil {
		t.Fatal(err)
	}
	awaitEnd(device, "its user was removed")
	if !a.access.Verifier.Account("eve").Removed || !slices.ContainsFunc(a.Status().MQTT.Problems, func(p problem.Problem) bool { return p.Kind == problem.AccessRevoked }) {
		t.Errorf("got %+v and the problems %+v, want a removed user", a.access.Verifier.Account("eve"), a.Status().MQTT.Problems)
	}
}

// Loopback listeners need no user. But once users exist, nobody gets a user's permissions without that user's
// password.
func TestNamesNeedPasswordsOnceThereAreUsers(t *testing.T) {
	t.Parallel()
	var addresses [2][2]string // MQTT and Kafka
	a := runTwo(t, func(i int, c *config.Config) {
		addresses[i] = [2]string{porttest.Reserve(t), porttest.Reserve(t)}
		c.MQTT.Listeners, c.Kafka.Address = []mqtt.Listener{{Address: addresses[i][0]}}, addresses[i][1]
	})[0]
	await.True(t, func() bool { return a.isReady.Load() }, "the MQTT server")
	expect := func(user, password string, want bool) {
		t.Helper()
		c := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + addresses[0][0]).SetUsername(user).SetPassword(password).SetProtocolVersion(4))
		defer c.Disconnect(0)
		if token := c.Connect(); token.Wait() && (token.Error() == nil) != want {
			t.Errorf("MQTT, %q with %q: got %v, want a connection: %t", user, password, token.Error(), want)
		}
		if user == "" {
			return
		}
		k, err := kgo.NewClient(kgo.SeedBrokers(addresses[0][1]), kgo.SASL(plain.Auth{User: user, Pass: password}.AsMechanism()))
		await.NoError(t, err)
		defer k.Close()
		if want {
			await.True(t, func() bool { return k.Ping(t.Context()) == nil }, "%s to authenticate to Kafka", user)
		} else if k.Ping(await.Context(t)) == nil {
			t.Errorf("Kafka accepts %q with %q", user, password)
		}
	}
	expect("admin", "any", true)
	hash, _ := users.Hash("secret", true)
	await.NoError(t, a.access.Users.Put(await.Context(t), userlist.Change{Name: "admin", Value: hash}))
	await.True(t, func() bool { return a.access.Verifier.Has("admin") }, "the user")
	expect("admin", "any", false)
	expect("admin", "secret", true)
	expect("", "", true)
}
