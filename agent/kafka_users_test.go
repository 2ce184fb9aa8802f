//go:build e2e

package agent

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"cistern/agent/config"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// TestKafkaUsers checks that Kafka clients have the same users and ACL as MQTT clients.
func TestKafkaUsers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	passwords, aclFile := filepath.Join(dir, "users"), filepath.Join(dir, "acl")
	err := users.Edit(passwords, func(f *users.File) error {
		generated, err := users.Hash("generated", true)
		if err != nil {
			return err
		}
		if err := f.SetHash("reader", generated); err != nil {
			return err
		}
		return f.Set("admin", "chosen")
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(aclFile, []byte("user admin\ntopic readwrite #\nuser reader\ntopic read plant/#\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	a := newAgent(t, fmt.Sprintf("[[mqtt.route]]\nfilter = 'plant/#'\nstream = 'plant'\n[[stream]]\nname = 'plant'\n[kafka]\nlisten = '127.0.0.1:%d'", porttest.Number(t)))
	a.config.MQTT.PasswordFile, a.config.MQTT.ACLFile = passwords, aclFile
	run(t, a)
	for name, c := range map[string]struct {
		login sasl.Mechanism
		want  []string // nil means rejected
	}{
		"PLAIN":                         {plain.Auth{User: "admin", Pass: "chosen"}.AsMechanism(), []string{"mqtt", "plant"}},
		"SCRAM":                         {scram.Auth{User: "admin", Pass: "chosen"}.AsSha512Mechanism(), []string{"mqtt", "plant"}},
		"SCRAM, wrong password":         {scram.Auth{User: "admin", Pass: "other"}.AsSha512Mechanism(), nil},
		"PLAIN with a generated one":    {plain.Auth{User: "reader", Pass: "generated"}.AsMechanism(), []string{"plant"}},
		"SCRAM with a generated one":    {scram.Auth{User: "reader", Pass: "generated"}.AsSha512Mechanism(), nil},
		"SCRAM with an unknown user":    {scram.Auth{User: "eve", Pass: "chosen"}.AsSha512Mechanism(), nil},
		"PLAIN with another's password": {plain.Auth{User: "reader", Pass: "chosen"}.AsMechanism(), nil},
	} {
		topics, err := kadm.NewClient(clientFor(t, a, kgo.SASL(c.login), kgo.RequestRetries(0))).ListTopics(await.Context(t))
		if got := topics.Names(); (err != nil) != (c.want == nil) || (err == nil && !slices.Equal(got, c.want)) {
			t.Errorf("%s: got topics %v, %v; want %v", name, got, err, c.want)
		}
	}
	// Successful authentication clears the problems of that user and address, so this case comes last.
	wrong := kgo.SASL(plain.Auth{User: "eve", Pass: "wrong"}.AsMechanism())
	if _, err := kadm.NewClient(clientFor(t, a, wrong, kgo.RequestRetries(0))).ListTopics(await.Context(t)); err == nil {
		t.Error("a client with a wrong password got the topics")
	}
	if problems := a.Status().MQTT.Problems; len(problems) == 0 {
		t.Error("the status names no rejected client")
	}
}

// TestKafkaGroupOwner checks that a request forwarded to the coordinator carries its user and that user's
// permissions.
func TestKafkaGroupOwner(t *testing.T) {
	t.Parallel()
	passwords, aclFile := filepath.Join(t.TempDir(), "users"), filepath.Join(t.TempDir(), "acl")
	err := users.Edit(passwords, func(f *users.File) error {
		hash, err := users.Hash("generated", true)
		return errors.Join(err, f.SetHash("historian", hash), f.SetHash("eve", hash), f.SetHash("operator", hash), f.SetHash("writer", hash))
	})
	const text = "user historian\ntopic read #\nuser eve\ntopic readwrite #\nuser operator\ntopic read #\ntopic readwrite $kafka/groups\nuser writer\ntopic write #\n"
	if err := errors.Join(err, os.WriteFile(aclFile, []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
	gateways := runTwo(t, func(i int, c *config.Config) {
		c.MQTT.PasswordFile, c.MQTT.ACLFile = passwords, aclFile
		if i == 0 {
			c.Kafka.Address = porttest.Reserve(t)
		}
	})
	ctx := await.Context(t)
	as := func(user string) *kgo.Client {
		return clientFor(t, gateways[0], kgo.SASL(plain.Auth{User: user, Pass: "generated"}.AsMechanism()))
	}
	commit := func(user string, offset int64) error {
		offsets := kadm.Offsets{}
		offsets.AddOffset("mqtt", 0, offset, -1)
		return kadm.NewClient(as(user)).CommitAllOffsets(ctx, "group", offsets)
	}
	await.True(t, func() bool { return commit("historian", 1) == nil }, "the first commit")
	for _, coordinator := range []string{"g1", "g0"} {
		elect(t, ctx, gateways[0].site, coordinator)
		await.True(t, func() bool { return commit("operator", 2) == nil && commit("historian", 3) == nil }, "commits at %s", coordinator)
		await.True(t, func() bool { return errors.Is(commit("eve", 9), kerr.GroupAuthorizationFailed) }, "another user to be rejected at %s", coordinator)
	}
	join := &kmsg.JoinGroupRequest{Group: "name for later"}
	if response, err := join.RequestWith(ctx, as("writer")); err != nil || response.ErrorCode != kerr.GroupAuthorizationFailed.Code {
		t.Errorf("a user who may read no stream created a group: %+v, %v", response, err)
	}
}
