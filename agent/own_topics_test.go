package agent

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// setTopics stores topics with an existing user.
func (a *Agent) setTopics(t *testing.T, user string, topics ...string) {
	t.Helper()
	change := userlist.Change{Name: user, Value: users.WithTopics(a.access.Users.Get(user), topics)}
	await.NoError(t, a.access.Users.Put(await.Context(t), change))
}

// logIn returns a client that never reconnects, of a user whose password is "secret".
func logIn(t *testing.T, address, user string) paho.Client {
	t.Helper()
	c := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + address).SetUsername(user).SetPassword("secret").SetProtocolVersion(4).SetAutoReconnect(false))
	connect := c.Connect()
	connect.Wait()
	await.NoError(t, connect.Error())
	t.Cleanup(func() { c.Disconnect(0) })
	return c
}

// maySubscribe reports whether a filter is granted.
func maySubscribe(t *testing.T, c paho.Client, filter string) bool {
	t.Helper()
	subscribe := c.Subscribe(filter, 0, nil).(*paho.SubscribeToken)
	subscribe.Wait()
	await.NoError(t, subscribe.Error())
	c.Unsubscribe(filter).Wait()
	return subscribe.Result()[filter] == 0
}

// A user's topics reach its open MQTT and Kafka connections and the web UI, with and without an ACL file.
func TestOwnTopics(t *testing.T) {
	t.Parallel()
	for name, aclFile := range map[string]string{"no file": "", "a file": tempFile(t, "user bert\ntopic #\n")} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			kafkaAddress := porttest.Reserve(t)
			a := newAgent(t, fmt.Sprintf("[[mqtt.listener]]\naddress = '127.0.0.2:0'\npasswords = 'ignore'\nanonymous = true\n"+
				"[mqtt]\npassword_file = %q\nacl_file = %q\n[kafka]\nlisten = %q", usersFile(t, "anna", "bert"), aclFile, kafkaAddress))
			run(t, a)
			addresses := strings.Fields(a.awaitMQTT(t))
			a.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Timestamp: 1, Key: []byte("south"), Value: []byte("21.5")})
			anna, bert, claimed := logIn(t, addresses[0], "anna"), logIn(t, addresses[0], "bert"), logIn(t, addresses[1], "anna")
			broker := newClient(t, kafkaAddress, kgo.SASL(plain.Auth{User: "anna", Pass: "secret"}.AsMechanism())).SeedBrokers()[0]
			for _, topic := range []string{"north", "#", "read north"} {
				a.setTopics(t, "anna", topic)
				want := topic == "#"
				await.True(t, func() bool { return maySubscribe(t, anna, "south") == want }, "MQTT to follow the topic %q", topic)
				await.True(t, func() bool {
					response, err := kmsg.NewPtrMetadataRequest().RequestWith(await.Context(t), broker)
					await.NoError(t, err)
					return (len(response.Topics) > 0) == want
				}, "Kafka to follow the topic %q", topic)
				if _, body := a.browse(t, "anna:secret", "GET /api/v1/topics"); strings.Contains(body, `"south"`) != want {
					t.Errorf("with the topic %q, the web UI shows %s", topic, body)
				}
				if status, _ := a.browse(t, "anna:secret", "POST /api/v1/drain/pause"); status != http.StatusForbidden {
					t.Errorf("with the topic %q, a pause gets the status %d", topic, status)
				}
				if !maySubscribe(t, anna, "north") || !maySubscribe(t, bert, "south") {
					t.Errorf("with the topic %q, an allowed filter is denied", topic)
				}
				if got := maySubscribe(t, claimed, "south"); got != (aclFile == "") {
					t.Errorf("with the topic %q, a client that only claims the name may subscribe: %v", topic, got)
				}
			}
		})
	}
}
