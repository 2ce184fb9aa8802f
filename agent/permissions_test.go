package agent

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

func tempFile(t *testing.T, text string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "file")
	await.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// usersFile returns a file in which each user has the password "secret".
func usersFile(t *testing.T, names ...string) (path string) {
	t.Helper()
	hash, err := users.Hash("secret", true)
	await.NoError(t, err)
	var text strings.Builder
	for _, name := range names {
		fmt.Fprintf(&text, "%s:%s\n", name, hash)
	}
	return tempFile(t, text.String())
}

const kafkaACL = `
user owner
topic read #
user sensor
topic readwrite plant/a
user writer
topic write #
user reader
topic read #
user auditor
topic read #
topic read $kafka/groups
user operator
topic read #
topic readwrite $kafka/groups
`

// kafkaRequest is a request for the stream mqtt, or for the consumer group of the user owner.
type kafkaRequest struct {
	kmsg.Request
	allowed string // the users who get a response that does not deny it
	lists   string // if set, the request is denied by leaving this name out of the response
}

func kafkaRequests(t *testing.T) []kafkaRequest {
	const (
		all     = "nobody sensor writer reader auditor operator"
		readers = "reader auditor operator"
		group   = "historian"
	)
	produce := func(topic string) kmsg.Request {
		b := batch.NewBuilder(metadata.CodecNone)
		_, err := b.Append(&batch.Record{Key: []byte(topic), Value: []byte("21.5")})
		await.NoError(t, err)
		records, err := b.AppendTo(nil, batch.NoProducer)
		await.NoError(t, err)
		return &kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Topic: "mqtt", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: records}}}}}
	}
	return []kafkaRequest{
		{Request: &kmsg.DescribeClusterRequest{}, allowed: all},
		{Request: &kmsg.InitProducerIDRequest{ProducerID: -1, ProducerEpoch: -1}, allowed: all},
		{Request: &kmsg.FindCoordinatorRequest{CoordinatorKey: group}, allowed: all},

		{Request: produce("plant/a"), allowed: "sensor writer"},
		{Request: produce("plant/b"), allowed: "writer"},
		{Request: &kmsg.CreateTopicsRequest{ValidateOnly: true, Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "new", NumPartitions: 1, ReplicationFactor: 1}}}, allowed: "writer"},

		{Request: &kmsg.MetadataRequest{}, allowed: readers, lists: "mqtt"},
		{Request: &kmsg.DescribeLogDirsRequest{}, allowed: readers, lists: "mqtt"},
		{Request: &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "mqtt"}}}, allowed: readers},
		{Request: &kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: "mqtt", Partitions: []int32{0}}}}, allowed: readers},
		{Request: &kmsg.FetchRequest{ReplicaID: -1, SessionEpoch: -1, Topics: []kmsg.FetchRequestTopic{
			{Topic: "mqtt", Partitions: []kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()}},
		}}, allowed: readers},
		{Request: &kmsg.ListOffsetsRequest{ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{
			{Topic: "mqtt", Partitions: []kmsg.ListOffsetsRequestTopicPartition{kmsg.NewListOffsetsRequestTopicPartition()}},
		}}, allowed: readers},
		{Request: &kmsg.OffsetForLeaderEpochRequest{ReplicaID: -1, Topics: []kmsg.OffsetForLeaderEpochRequestTopic{
			{Topic: "mqtt", Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{kmsg.NewOffsetForLeaderEpochRequestTopicPartition()}},
		}}, allowed: readers},
		{Request: commitRequest("unowned"), allowed: "reader operator"}, // the first reader becomes its owner
		{Request: &kmsg.JoinGroupRequest{Group: "new"}, allowed: readers},

		{Request: &kmsg.JoinGroupRequest{Group: group}},
		{Request: &kmsg.SyncGroupRequest{Group: group}},
		{Request: &kmsg.HeartbeatRequest{Group: group}},
		{Request: &kmsg.ListGroupsRequest{}, allowed: "auditor operator", lists: group},
		{Request: &kmsg.DescribeGroupsRequest{Groups: []string{group}}, allowed: "auditor operator"},
		{Request: &kmsg.OffsetFetchRequest{Group: group}, allowed: "auditor operator"},
		{Request: &kmsg.LeaveGroupRequest{Group: group}, allowed: "operator"},
		{Request: commitRequest(group), allowed: "operator"},
		{Request: &kmsg.OffsetDeleteRequest{Group: group}, allowed: "operator"},
		{Request: &kmsg.DeleteGroupsRequest{Groups: []string{group}}, allowed: "operator"},
	}
}

func commitRequest(group string) kmsg.Request {
	return &kmsg.OffsetCommitRequest{Group: group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
		{Topic: "mqtt", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}}},
	}}
}

// Every request that the Kafka listener supports is sent by users with each kind of permission.
func TestKafkaPermissions(t *testing.T) {
	t.Parallel()
	others := []string{"nobody", "sensor", "writer", "reader", "auditor", "operator"}
	everyone := append([]string{"owner"}, others...)
	address := porttest.Reserve(t)
	a := newAgent(t, fmt.Sprintf("[mqtt]\npassword_file = %q\nacl_file = %q\n[kafka]\nlisten = %q", usersFile(t, everyone...), tempFile(t, kafkaACL), address))
	run(t, a)
	a.awaitMQTT(t)
	brokers := map[string]*kgo.Broker{}
	for _, user := range everyone {
		brokers[user] = newClient(t, address, kgo.SASL(plain.Auth{User: user, Pass: "secret"}.AsMechanism())).SeedBrokers()[0]
	}
	send := func(user string, r kmsg.Request) (asJSON string) {
		response, err := brokers[user].Request(await.Context(t), r)
		await.NoError(t, err)
		text, err := json.Marshal(response)
		await.NoError(t, err)
		return string(text)
	}
	send("owner", &kmsg.FindCoordinatorRequest{CoordinatorKey: "historian"}) // creates the table of offsets
	await.True(t, func() bool { return strings.Contains(send("owner", commitRequest("historian")), `"ErrorCode":0`) }, "the group to have an owner")

	denial := regexp.MustCompile(fmt.Sprintf(`"ErrorCode":(%d|%d)\b`, kerr.TopicAuthorizationFailed.Code, kerr.GroupAuthorizationFailed.Code))
	tested := []kmsg.Key{kmsg.ApiVersions, kmsg.SASLHandshake, kmsg.SASLAuthenticate} // each client sends these first
	for _, r := range kafkaRequests(t) {
		key := kmsg.Key(r.Key())
		tested = append(tested, key)
		for _, user := range others {
			response := send(user, r.Request)
			got := !denial.MatchString(response) && strings.Contains(response, r.lists)
			if want := slices.Contains(strings.Fields(r.allowed), user); got != want {
				t.Errorf("%s from %s is allowed: %t, want %t; the response is %s", key.Name(), user, got, want, response)
			}
		}
	}

	supported, err := kmsg.NewPtrApiVersionsRequest().RequestWith(await.Context(t), brokers["owner"])
	await.NoError(t, err)
	for _, k := range supported.ApiKeys {
		if key := kmsg.Key(k.ApiKey); !slices.Contains(tested, key) {
			t.Errorf("%s is supported, but missing from kafkaRequests", key.Name())
		}
	}
}

// The web UI follows the ACLs of the listeners at which a password is enough; see config.MQTT.WebUIACLs.
func TestWebUIPermissions(t *testing.T) {
	t.Parallel()
	files := strings.NewReplacer(
		"{users}", usersFile(t, "anna"),
		"{north}", tempFile(t, "user anna\ntopic read north\ntopic read both\n"),
		"{south}", tempFile(t, "user anna\ntopic read south\ntopic read both\n"),
	)
	const (
		withPasswords    = "[[mqtt.listener]]\naddress = '127.0.0.2:0'\n"
		withoutPasswords = withPasswords + "passwords = 'ignore'\nanonymous = true\n"
	)
	topics := []string{"north", "south", "both", "neither"}
	for name, c := range map[string]struct {
		first, second string // the listeners
		want          []string
	}{
		"the ACL of [mqtt]":            {"", "", []string{"north", "both"}},
		"a listener's own ACL":         {"acl_file = '{south}'\n", "", []string{"south", "both"}},
		"either of two listeners":      {"", withPasswords + "acl_file = '{south}'\n", []string{"north", "south", "both"}},
		"a listener without an ACL":    {"", withPasswords + "skip_acl = true\n", []string{"north", "both"}},
		"a listener without passwords": {"", withoutPasswords + "acl_file = '{south}'\n", []string{"north", "both"}},
		"no listener with passwords":   {"passwords = 'ignore'\nanonymous = true\nacl_file = '{south}'\n", "", []string{"both"}},
	} {
		t.Run(name, func(t *testing.T) {
			a := newAgent(t, files.Replace(c.first+c.second+"[mqtt]\npassword_file = '{users}'\nacl_file = '{north}'\n"))
			run(t, a)
			a.awaitMQTT(t)
			for _, topic := range topics {
				a.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Timestamp: 1, Key: []byte(topic), Value: []byte("21.5")})
			}
			for login, want := range map[string][]string{"anna:secret": c.want, "anna:wrong": nil, "": nil} {
				for _, request := range []string{"GET /api/v1/tail?from=beginning&follow=false", "GET /api/v1/topics"} {
					_, body := a.browse(t, login, request)
					got := slices.DeleteFunc(slices.Clone(topics), func(topic string) bool { return !strings.Contains(body, `"`+topic+`"`) })
					if !slices.Equal(got, want) {
						t.Errorf("%s as %q shows the topics %v, want %v: %s", request, login, got, want, body)
					}
				}
			}
		})
	}
}

// Each MQTT listener applies its own ACL, or else that of [mqtt].
func TestListenerPermissions(t *testing.T) {
	t.Parallel()
	a := newAgent(t, fmt.Sprintf(`
[[mqtt.listener]]
address = '127.0.0.2:0'
acl_file = %q
[[mqtt.listener]]
address = '127.0.0.3:0'
skip_acl = true
[mqtt]
password_file = %q
acl_file = %q
`, tempFile(t, "user anna\ntopic read south\n"), usersFile(t, "anna"), tempFile(t, "user anna\ntopic read north\n")))
	run(t, a)
	addresses := strings.Fields(a.awaitMQTT(t))
	for i, want := range [][]string{{"north"}, {"south"}, {"north", "south"}} {
		c := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + addresses[i]).SetUsername("anna").SetPassword("secret").SetProtocolVersion(4))
		connect := c.Connect()
		connect.Wait()
		await.NoError(t, connect.Error())
		subscribe := c.SubscribeMultiple(map[string]byte{"north": 0, "south": 0}, nil).(*paho.SubscribeToken)
		subscribe.Wait()
		c.Disconnect(0)
		granted := subscribe.Result()
		maps.DeleteFunc(granted, func(_ string, code byte) bool { return code != 0 })
		if got := slices.Sorted(maps.Keys(granted)); !slices.Equal(got, want) {
			t.Errorf("listener %d grants %v, want %v", i, got, want)
		}
	}
}

// The listeners recheck their connected clients only when the revision changes.
func TestEditOfAnyACLChangesRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		serverACL, listenerACL := tempFile(t, "topic read a\n"), tempFile(t, "topic read b\n")
		a := open(t, fmt.Sprintf("acl_file = %q\n[mqtt]\nacl_file = %q\n", listenerACL, serverACL))
		for name, path := range map[string]string{"the ACL of [mqtt]": serverACL, "the listener's ACL": listenerACL} {
			before := a.access.Revision()
			await.NoError(t, os.WriteFile(path, []byte("# nobody\n"), 0o600))
			await.True(t, func() bool { return a.access.Revision() > before }, "a new revision after an edit of %s", name)
		}
	})
}
