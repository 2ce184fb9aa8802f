//go:build e2e

package agent

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/auth/certs"
	"cistern/bridge/downlink"
	"cistern/bridge/mqtt"
	"cistern/bridge/problem"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// No path reveals a message or a device to a client that could not get it through MQTT, whichever gateway of
// the site it asks, and only a user with all permissions may act.
func TestWebUIFollowsMQTTAccess(t *testing.T) {
	t.Parallel()
	passwords, acl := newPasswordFile(t), filepath.Join(t.TempDir(), "acl")
	passwords.write("anna=a", "watcher=w", "press=p", "most=m", "oven=oven")
	await.NoError(t, os.WriteFile(acl, []byte(webUIACL+"user oven\ntopic write oven/#\nuser most\ntopic read #\ntopic deny secret/#\ntopic deny oven/#\n"), 0o600))
	gateways := runTwo(t, func(_ int, c *config.Config) {
		c.MQTT.Listeners = []mqtt.Listener{{Address: "127.0.0.1:0"}}
		c.MQTT.PasswordFile, c.MQTT.ACLFile, c.Status.HTTP = passwords.path, acl, "127.0.0.1:0"
		c.MQTT.FailureRate, c.MQTT.FailureBurst = 1, 30
		c.Streams = append(c.Streams, metadata.DefaultStreamConfig(metadata.ReceiptsStream))
	})
	a := gateways[0]
	for _, g := range gateways {
		g.awaitMQTT(t)
		awaitStored(t, g, "press")
		g.problems.Report(problem.Problem{Kind: problem.DevicesRejected, Client: "secret-valve", Reason: "wrong password"})
	}
	sender := []batch.RecordHeader{{Key: "mqtt.client", Value: []byte("secret-valve")}, {Key: "cistern.user", Value: []byte("secret-user")},
		{Key: "cistern.address", Value: []byte("secret-host")}, {Key: "cistern.device", Value: []byte("secret-valve")}}
	a.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Timestamp: 1, Key: []byte("public/named"), Headers: sender})
	a.publish(t, 0, "public/temp", "open-value")
	a.publish(t, 0, "secret/recipe", "secret-value")
	device := dialMQTT(gateways[1].awaitMQTT(t), "oven", "oven", true)
	defer device.close()
	device.publish("oven/recipe", []byte("secret-value"), false)
	await.NoError(t, device.err)
	a.append(t, metadata.PartitionID{Stream: metadata.ReceiptsStream},
		batch.Record{Timestamp: 1, Key: []byte(downlink.ReceiptKey("default", "1")), Value: []byte(`{"topic":"secret/set"}`)})

	const (
		tree, history = "GET /api/v1/topics?depth=9", "GET /api/v1/topics/messages?topic=secret/recipe"
		tail, devices = "GET /api/v1/tail?from=beginning&follow=false", "GET /api/v1/devices?site=true"
		pause         = "POST /api/v1/drain/pause"
		noUplink      = http.StatusConflict // the request was allowed
	)
	revealing := []string{tree, history, tail, "GET /api/v1/tail?last=9&follow=false&stream=mqtt", devices, "GET /api/v1/devices?gateway=g1",
		devices + "&client=oven&values=true", "GET /api/v1/devices?gateway=g1&client=oven&values=true",
		"GET /api/v1/status", "GET /api/v1/status?gateway=g1", "GET /api/v1/report", "GET /health", "GET /api/v1/fleet",
		tail + "&stream=cistern-receipts", tail + "&filter=cistern-receipts/%2B/1", tail + "&filter=public/named",
		tail + "&format=csv", tail + "&format=csv&filter=public/named"}
	for _, request := range revealing {
		await.True(t, func() bool { _, body := a.browse(t, "watcher:w", request); return strings.Contains(body, "secret") }, "the secret in %s", request)
		for _, login := range []string{"", "press:p", "most:m", "anna:wrong"} {
			if _, body := a.browse(t, login, request); strings.Contains(body, "secret") {
				t.Errorf("%s as %q reveals a secret:\n%s", request, login, body)
			}
		}
	}
	for _, test := range []struct {
		login, request string
		want           int
	}{
		{"", "GET /", 200}, {"", "GET /api/v1/fleet", 200}, {"", "GET /metrics", 200}, {"", "GET /api/v1/viewer", 200}, {"anna:wrong", "GET /api/v1/viewer", 401},
		{"", tree, 401}, {"", history, 401}, {"", tail, 401}, {"", devices, 401}, {"", pause, 401}, {"", "GET /debug/pprof/", 401},
		{"press:p", history, 403}, {"press:p", devices, 403}, {"press:p", pause, 403}, {"press:p", "GET /debug/pprof/", 403},
		{"watcher:w", pause, 403}, {"anna:a", pause, noUplink}, {"anna:a", "GET /api/v1/tail?stream=cistern.audit", 403},
	} {
		if got, body := a.browse(t, test.login, test.request); got != test.want {
			t.Errorf("%s as %q: got status %d, want %d:\n%s", test.request, test.login, got, test.want, body)
		}
	}
	for _, request := range []string{tree, tail, "GET /api/v1/tail?last=1&follow=false", "GET /api/v1/topics/messages?topic=public/temp"} {
		if _, body := a.browse(t, "press:p", request); !strings.Contains(body, "open-value") {
			t.Errorf("%s lacks the message that the user may read:\n%s", request, body)
		}
	}
	a.audit.Flush(t.Context())
	var audited []string
	await.True(t, func() bool {
		audited = slices.DeleteFunc(tailed(t, a, api.TailQuery{Filter: "#", Stream: metadata.AuditStream, Beginning: true}), func(line string) bool {
			return !strings.Contains(line, "web user press") || !strings.Contains(line, `"topics"`)
		})
		return len(audited) > 0
	}, "the queries in the audit log")
	if len(audited) > 1 {
		t.Errorf("the audit log has %q, want one record for all queries", audited)
	}
	await.True(t, func() bool {
		status, _ := a.browse(t, "anna:guess", "GET /api/v1/viewer")
		return status == http.StatusTooManyRequests
	}, "throttling of wrong passwords")
}

// A user of the web UI gets nothing from the ACL of a listener at which its password is not enough.
func TestWebUIACLOfListeners(t *testing.T) {
	dir := t.TempDir()
	own, all := filepath.Join(dir, "own"), filepath.Join(dir, "all")
	await.NoError(t, errors.Join(os.WriteFile(own, []byte("pattern readwrite dev/%u/#"), 0o600), os.WriteFile(all, []byte("pattern readwrite #"), 0o600)))
	passwords := newPasswordFile(t)
	passwords.write("press=p")
	certified := mqtt.Listener{ACLFile: all, Server: certs.Server{CAFile: "ca.pem"}}
	for _, test := range []struct {
		name, acl string
		listeners []mqtt.Listener
		want      int
	}{
		{"certificates have more", own, []mqtt.Listener{{}, certified}, 403},
		{"unverified names have more", own, []mqtt.Listener{{}, {ACLFile: all, Passwords: mqtt.IgnorePasswords}}, 403},
		{"a listener without an ACL", own, []mqtt.Listener{{}, {SkipACL: true}}, 403},
		{"the main ACL is overridden", all, []mqtt.Listener{{ACLFile: own}}, 403},
		{"no listener for passwords", own, []mqtt.Listener{certified}, 403},
		{"no listener for passwords, and one ACL", "", []mqtt.Listener{certified}, 200},
		{"another listener for passwords has more", own, []mqtt.Listener{{}, {ACLFile: all}}, 200},
		{"only anonymous clients are restricted", "", []mqtt.Listener{{}, {ACLFile: own, Anonymous: true, Passwords: mqtt.RejectPasswords}}, 200},
	} {
		t.Run(test.name, func(t *testing.T) {
			a := newAgent(t, "")
			a.config.MQTT.PasswordFile, a.config.MQTT.ACLFile, a.config.MQTT.Listeners = passwords.path, test.acl, test.listeners
			a.openFor(t)
			a.status.Web.Admits = nil // the listeners of this test can't be opened
			await.NoError(t, a.status.Listen())
			ctx, stop := context.WithCancel(t.Context())
			stopped := make(chan error)
			go func() { stopped <- a.status.Run(ctx) }()
			if got, body := a.browse(t, "press:p", "GET /api/v1/topics/messages?topic=dev/other"); got != test.want {
				t.Errorf("got status %d, want %d:\n%s", got, test.want, body)
			}
			stop()
			await.NoError(t, <-stopped)
		})
	}
}
